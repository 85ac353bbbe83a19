# shellcheck shell=bash
# Is sourced by each script that takes arguments, but no URL. Their errors, and those of the programs
# that they start, quote a wrong argument, and a URL may have a password.
for word in "$@"; do
    if [[ $word == *://* || $word == *:*@* ]]; then
        echo "$0: no argument is a URL" >&2
        exit 2
    fi
done
unset word
