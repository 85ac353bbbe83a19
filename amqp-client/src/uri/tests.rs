use std::cell::Cell;
use std::time::Duration;

use proptest::prelude::*;
use proptest::test_runner::TestRunner;

use super::*;
use crate::auth::Sasl;
use crate::config::{ConnectOptions, ServerName, Verify};

fn parse(text: &str) -> Uri {
    text.parse()
        .unwrap_or_else(|error| panic!("{text}: {error}"))
}

fn error(text: &str) -> UriError {
    match text.parse::<Uri>() {
        Ok(uri) => panic!("{text} was taken for {uri}"),
        Err(error) => error,
    }
}

/// The user name, password, host, port and virtual host of a URI.
type Parts<'a> = (
    Option<&'a str>,
    Option<&'a str>,
    Option<&'a str>,
    Option<u16>,
    Option<&'a str>,
);

fn parts(uri: &Uri) -> Parts<'_> {
    let password = uri
        .password()
        .map(|password| std::str::from_utf8(password.reveal()).expect("a URI's password is UTF-8"));
    (
        uri.username(),
        password,
        uri.host(),
        uri.port(),
        uri.vhost(),
    )
}

#[test]
fn absent_and_empty_are_kept_apart_in_every_part() {
    for (text, expected) in [
        ("amqp://", (None, None, None, None, None)),
        ("amqp:///", (None, None, None, None, Some(""))),
        ("amqp:///vhost", (None, None, None, None, Some("vhost"))),
        ("amqp://@", (Some(""), None, None, None, None)),
        ("amqp://:@", (Some(""), Some(""), None, None, None)),
        ("amqp://:@/", (Some(""), Some(""), None, None, Some(""))),
        ("amqp://user@", (Some("user"), None, None, None, None)),
        ("amqp://user:@", (Some("user"), Some(""), None, None, None)),
        ("amqp://:pass@", (Some(""), Some("pass"), None, None, None)),
        (
            "amqp://user:pass@",
            (Some("user"), Some("pass"), None, None, None),
        ),
        (
            "amqp://user@:5673/",
            (Some("user"), None, None, Some(5673), Some("")),
        ),
        ("amqp://host", (None, None, Some("host"), None, None)),
        ("amqp://host/", (None, None, Some("host"), None, Some(""))),
        (
            "amqp://host/%2f",
            (None, None, Some("host"), None, Some("/")),
        ),
        ("amqp://host:/", (None, None, Some("host"), None, Some(""))),
        ("amqp://:10000", (None, None, None, Some(10000), None)),
        ("amqp://host?", (None, None, Some("host"), None, None)),
    ] {
        assert_eq!(parts(&parse(text)), expected, "{text}");
    }
}

#[test]
fn every_part_is_percent_decoded_once() {
    let uri = parse("amqp://us%65r%3A:p%40%2F%25%3f@ho%73t:10000/v%2Fh%6Fst");
    assert_eq!(
        parts(&uri),
        (
            Some("user:"),
            Some("p@/%?"),
            Some("host"),
            Some(10000),
            Some("v/host")
        )
    );
    assert_eq!(parse("amqp://host/%2525").vhost(), Some("%25"));
    assert_eq!(parse("amqp://host/%C3%A5").vhost(), Some("\u{e5}"));
    assert_eq!(parse("amqp://host/\u{e5}").vhost(), Some("\u{e5}"));
    assert_eq!(parse("amqp://host/a%00b").vhost(), Some("a\0b"));
}

#[test]
fn a_plus_is_not_a_space() {
    let uri = parse("amqps://a+b:c+d@host/e+f?cacertfile=/g++/ca.pem");
    assert_eq!(
        parts(&uri),
        (Some("a+b"), Some("c+d"), Some("host"), None, Some("e+f"))
    );
    assert_eq!(uri.parameters().cacertfile.as_deref(), Some("/g++/ca.pem"));
}

#[test]
fn a_virtual_host_may_look_like_a_relative_path() {
    for (text, vhost) in [
        ("amqp://host/.", "."),
        ("amqp://host/..", ".."),
        ("amqp://host/%2e%2E", ".."),
        ("amqp://host/.%2f..", "./.."),
        ("amqp://host/a:b@c", "a:b@c"),
        ("amqp://host/a\\b", "a\\b"),
    ] {
        assert_eq!(parse(text).vhost(), Some(vhost), "{text}");
    }
}

#[test]
fn userinfo_is_split_at_the_first_colon_and_ends_at_the_last_at_sign() {
    let uri = parse("amqp://user:a:b@c@host/");
    assert_eq!(
        parts(&uri),
        (Some("user"), Some("a:b@c"), Some("host"), None, Some(""))
    );
    let uri = parse("amqp://a@:x@host");
    assert_eq!(
        parts(&uri),
        (Some("a@"), Some("x"), Some("host"), None, None)
    );
}

#[test]
fn schemes_ignore_case_and_have_default_ports() {
    for (text, scheme, port) in [
        ("amqp://h", Scheme::Amqp, 5672),
        ("AMQP://h", Scheme::Amqp, 5672),
        ("amqps://h", Scheme::Amqps, 5671),
        ("AmqpS://h", Scheme::Amqps, 5671),
    ] {
        let uri = parse(text);
        assert_eq!(
            (uri.scheme(), uri.scheme().default_port()),
            (scheme, port),
            "{text}"
        );
    }
    for text in [
        "",
        "amqp",
        "amqp:",
        "amqp:host",
        "amqp:/host",
        "//host",
        "http://host",
        "amqpx://host",
        "://h",
    ] {
        assert_eq!(error(text), UriError::Scheme, "{text}");
    }
}

#[test]
fn hosts_are_names_and_addresses() {
    for (text, host) in [
        ("amqp://127.0.0.1", "127.0.0.1"),
        ("amqp://[::1]", "::1"),
        ("amqp://[2001:DB8:0:0::7]:5673/x", "2001:db8::7"),
        ("amqp://[::ffff:10.0.0.1]", "::ffff:a00:1"),
        ("amqp://rabbit_mq", "rabbit_mq"),
        ("amqp://Rabbit-1.example.COM.", "Rabbit-1.example.COM."),
        ("amqp://xn--bcher-kva.example", "xn--bcher-kva.example"),
        ("amqp://a%2Cb", "a,b"),
        // Browsers read these hosts as IPv4 addresses, but this parser leaves them unchanged.
        ("amqp://0x7f.1", "0x7f.1"),
        ("amqp://2130706433", "2130706433"),
    ] {
        assert_eq!(parse(text).host(), Some(host), "{text}");
    }
}

#[test]
fn a_host_that_is_not_ascii_needs_a_feature() {
    for (text, host) in [
        ("amqp://b%C3%BCcher.example", "xn--bcher-kva.example"),
        ("amqp://b\u{fc}cher.example", "xn--bcher-kva.example"),
        ("amqp://B\u{dc}CHER.example", "xn--bcher-kva.example"),
        (
            "amqp://bu\u{308}cher\u{3002}example",
            "xn--bcher-kva.example",
        ),
        ("amqp://fa\u{df}.example", "xn--fa-hia.example"),
        ("amqp://\u{ff4d}q", "mq"),
        ("amqp://\u{ff11}\u{ff12}\u{ff17}.1", "127.0.0.1"),
        ("amqp://b\u{fc}cher:1,mq2", "xn--bcher-kva"),
    ] {
        if cfg!(feature = "idna") {
            assert_eq!(parse(text).host(), Some(host), "{text}");
        } else {
            assert_eq!(error(text), UriError::InternationalHost, "{text}");
        }
    }
    let advice = UriError::InternationalHost.to_string();
    assert!(advice.contains("`xn--`") && advice.contains("`idna`"));
}

#[test]
fn invalid_hosts_are_refused() {
    for text in [
        "amqp://::1",
        "amqp://fe80::1:5672/",
        "amqp://[::1",
        "amqp://::1]",
        "amqp://[]",
        "amqp://[host]",
        "amqp://[127.0.0.1]",
        "amqp://[1::2::3]",
        "amqp://[%3A%3A1]",
        "amqp://[::1]x",
        "amqp://x[::1]",
        "amqp://%3A%3A1",
        "amqp://%5B::1%5D",
        "amqp://a%2Fb",
        "amqp://a%40b",
        "amqp://a%20b",
        "amqp://a%00b",
        "amqp://a%0Ab",
        "amqp://a%25b",
        "amqp://a|b",
        "amqp://a<b>",
        "amqp://a\\b",
        "amqp://a^b",
        "amqp://a\"b",
    ] {
        let error = error(text);
        assert!(
            matches!(error, UriError::Host | UriError::Port),
            "{text}: {error:?}"
        );
    }
}

#[test]
fn ports_are_from_1_to_65535() {
    assert_eq!(parse("amqp://h:65535").port(), Some(65535));
    assert_eq!(parse("amqp://h:05672").port(), Some(5672));
    for text in [
        "amqp://h:0",
        "amqp://h:65536",
        "amqp://h:x",
        "amqp://h:-1",
        "amqp://h:+1",
        "amqp://h:5672x",
        "amqp://h:5672\\prod",
        "amqp://h:\\prod",
        "amqp://[::1]:5672\\prod/v",
    ] {
        assert_eq!(error(text), UriError::Port, "{text}");
    }
}

#[test]
fn a_path_of_several_segments_is_refused() {
    for text in [
        "amqp://host/a/b",
        "amqp://host///",
        "amqp://host/a/",
        "amqp:////a",
        "amqp://host/./a",
    ] {
        assert_eq!(error(text), UriError::PathSegments, "{text}");
    }
}

#[test]
fn encoding_errors_name_the_part_of_the_uri() {
    for (text, part) in [
        ("amqp://%FF@host", Part::Username),
        ("amqp://u:%C3@host", Part::Password),
        ("amqp://%FF", Part::Host),
        ("amqp://host/%ED%A0%80", Part::VirtualHost),
        ("amqps://host/?cacertfile=%80", Part::Query),
        ("amqp://host/?%80=1", Part::Query),
    ] {
        assert_eq!(error(text), UriError::Utf8 { part }, "{text}");
    }
    for (text, part) in [
        ("amqp://%@host", Part::Username),
        ("amqp://u:%4@host", Part::Password),
        ("amqp://h%zz", Part::Host),
        ("amqp://host/%f", Part::VirtualHost),
        ("amqp://host/%+1", Part::VirtualHost),
        ("amqp://host/%\u{e5}", Part::VirtualHost),
        ("amqps://host/?cacertfile=%", Part::Query),
    ] {
        assert_eq!(error(text), UriError::PercentEncoding { part }, "{text}");
    }
}

#[test]
fn a_virtual_host_fits_into_a_short_string() {
    let uri = |len| format!("amqp://host/{}", "%41".repeat(len));
    assert_eq!(parse(&uri(255)).vhost().map(str::len), Some(255));
    assert_eq!(error(&uri(256)), UriError::VirtualHostTooLong { len: 256 });
}

#[test]
fn white_space_control_characters_and_fragments_are_refused() {
    for (text, offset) in [
        ("\0amqp://host", 0),
        ("\u{feff} amqp://host /v", 15),
        ("amqp://u:p, q@a, b", 11),
        ("amqp://a, b/v, w", 14),
        ("amqp://a,\0b", 9),
        ("amqp://a, amqp://u:p q@b", 20),
        ("amqp://ho\tst", 9),
        ("amqp://u:p\n@host", 10),
        ("amqp://host/\u{7f}", 12),
        ("amqp://host/\0", 12),
    ] {
        assert_eq!(error(text), UriError::Character { offset }, "{text:?}");
    }
    for text in [
        "amqp://host#",
        "amqp://host/v#x",
        "amqp://host/?heartbeat=1#x",
    ] {
        assert_eq!(error(text), UriError::Fragment, "{text}");
    }
}

#[test]
fn what_surrounds_a_saved_uri_is_ignored() {
    let ends = [
        ("", "\n"),
        ("", "\r\n\r\n"),
        ("\u{feff}", ""),
        ("\u{feff}\r\n", "\r\n"),
        (" \t\u{a0}", "\t "),
        ("\"", "\""),
        ("\u{feff} ' ", " '\r\n"),
    ];
    for clean in ["amqp://h", "amqp://u:p@h:1/v", "amqp://a,b/?heartbeat=5"] {
        for (before, after) in ends {
            let text: String = format!("{before}{clean}{after}");
            assert_eq!(parse(&text), parse(clean), "{text:?}");
        }
    }
    for vhost in ["v'", "v\"", "'v'", "v\u{a0}", "v\u{feff}", "v,", "v;"] {
        assert_eq!(parse(&format!("amqp://h/{vhost}")).vhost(), Some(vhost));
    }
    for text in ["\"amqp://h", "'amqp://h\"", "\"", "\u{feff}\n"] {
        assert_eq!(error(text), UriError::Scheme, "{text:?}");
    }
}

#[test]
fn errors_name_an_invisible_character() {
    let characters = [
        ('\u{a0}', "U+00A0 (no-break space)"),
        ('\u{200b}', "U+200B (zero-width space)"),
        ('\u{200e}', "U+200E (invisible character)"),
        ('\u{3000}', "U+3000 (white space)"),
        ('\u{feff}', "U+FEFF (byte order mark)"),
    ];
    for (before, after) in [
        ("amqp://u:p@host:5672", ""),
        (" amqp://[::1]", "\r\n"),
        ("amqp://host?heartbeat=5", ""),
        ("amqp://host?", "heartbeat=5"),
        ("\"amqp://u:p@host\"", ""),
        ("amqp", "://u:p@host"),
        ("amqp://u:p\u{2003}@host:", "5672"),
        ("amqp://u:p@a:1,", "amqp://u:p@b:1"),
        ("amqp://u:p@a/v,amqp://u:p@b/v", ""),
    ] {
        for (character, name) in characters {
            let text: String = format!("{before}{character}{after}");
            let shown: String = error(&text).to_string();
            let expected: String = format!("{name} at byte {}", before.len());
            assert!(shown.contains(&expected), "{text:?}: {shown}");
        }
    }
    // These may be parts of a password.
    for (text, expected) in [
        ("amqp://u:p\u{a0}@host:x", UriError::Port),
        ("amqp://u:p/\u{a0}@host", UriError::UnescapedUserInfo),
        ("u:p\u{a0}@host", UriError::Scheme),
        ("amqps://host?password=\u{a0}#", UriError::Fragment),
    ] {
        assert_eq!(error(text), expected, "{text:?}");
    }
}

fn addresses(options: &ConnectOptions) -> Vec<String> {
    let addresses = options.addresses_or_default().into_iter();
    addresses
        .map(|(host, port)| format!("{host} {port}"))
        .collect()
}

#[test]
fn one_string_names_a_cluster() {
    let check = |text: &str, expected: &[&str]| {
        let uri: Uri = parse(text);
        assert_eq!(addresses(&ConnectOptions::from(&uri)), expected, "{text:?}");
        let (username, password, .., vhost) = parts(&uri);
        assert_eq!(
            (username, password, vhost),
            (Some("app"), Some("p,w"), Some("v"))
        );
        assert_eq!(parse(&uri.to_string_with_password()), uri);
        assert!(uri.to_string().contains("://app:***@"), "{uri}");
        assert!(!uri.to_string().contains("p%2Cw"), "{uri}");
    };
    for (hosts, expected) in [
        ("mq1,mq2", &["mq1 5672", "mq2 5672"][..]),
        ("mq1:5672,mq2:5673", &["mq1 5672", "mq2 5673"]),
        ("mq1,mq2:5673", &["mq1 5672", "mq2 5673"]),
        ("mq1:1, mq2:2 ,\r\n\tmq3", &["mq1 1", "mq2 2", "mq3 5672"]),
        (
            "[::1]:1,[::2],10.0.0.1",
            &["::1 1", "::2 5672", "10.0.0.1 5672"],
        ),
        (":1,mq2", &["localhost 1", "mq2 5672"]),
    ] {
        check(&format!("amqp://app:p,w@{hosts}/v"), expected);
    }
    for query in ["", "?heartbeat=5", "?cacertfile=/a,b.pem"] {
        let uris = ["mq1", "[::1]:1,mq3", ""].map(|it| format!("amqps://app:p,w@{it}/v{query}"));
        let expected: [&str; 4] = ["mq1 5671", "::1 1", "mq3 5671", "localhost 5671"];
        for separator in [",", ", ", " , ", ";", " ", "\n", ",\r\n"] {
            check(&uris.join(separator), &expected);
        }
        check(&format!("\"{}\"\n", uris.join("\", \"")), &expected);
        assert_eq!(
            addresses(&ConnectOptions::from_uris(&uris).unwrap()),
            expected
        );
    }
    let uri: Uri = parse("amqp://a:1,AMQP://b:2");
    assert_eq!((uri.host(), uri.port()), (Some("a"), Some(1)));
    assert_eq!(uri.to_string(), "amqp://a:1,b:2");
}

#[test]
fn a_comma_outside_the_hosts_is_a_character() {
    let uri: Uri = parse("amqps://a,b:c,d@e;f@host/g,h?cacertfile=/i,j&keyfile=/k,amqps://l");
    let expected: Parts<'_> = (
        Some("a,b"),
        Some("c,d@e;f"),
        Some("host"),
        None,
        Some("g,h"),
    );
    assert_eq!(parts(&uri), expected);
    assert_eq!(uri.parameters().cacertfile.as_deref(), Some("/i,j"));
    assert_eq!(uri.parameters().keyfile.as_deref(), Some("/k,amqps://l"));
}

#[test]
fn faulty_clusters_are_refused() {
    let differs = |number: usize| UriError::Differs { number };
    for (text, expected) in [
        ("amqp://a,/v", UriError::EmptyAddress),
        ("amqp://u:p@,b", UriError::EmptyAddress),
        ("amqp://a,:", UriError::EmptyAddress),
        ("amqp://a, ,b", UriError::EmptyAddress),
        ("amqp://a,b\tc", UriError::Host),
        ("amqp://a:1,b:x", UriError::Port),
        ("a:5672,b:5672", UriError::Scheme),
        ("amqp://a,amqps://b", differs(2)),
        ("amqp://a/v,amqp://b/v,amqp://c/w", differs(3)),
        ("amqp://u:p@a,amqp://b", differs(2)),
        // As one URI, these two would show the second password in the name of a file.
        (
            "amqps://u:p@a?keyfile=k,amqps://u:hunter2@b?keyfile=k",
            differs(2),
        ),
        (
            "amqp://user:12,[::1]/hunter2@host",
            UriError::UnescapedUserInfo,
        ),
    ] {
        assert_eq!(error(text), expected, "{text:?}");
    }
}

#[test]
fn an_unknown_parameter_is_shown_on_one_line() {
    let shown: String = error("amqp://host?ssl%0Ab%1B=1").to_string();
    assert!(shown.starts_with("unknown URI parameter `ssl...`"));
    assert!(shown.contains("TLS or the login"), "{shown}");
}

#[test]
fn all_parameters_are_parsed() {
    let uri = parse(
        "amqps://host/?heartbeat=5&connection_timeout=10000&channel_max=100&frame_max=8192\
         &auth_mechanism=external&auth_mechanism=PLAIN&cacertfile=/ca%26.pem&certfile=/c.pem\
         &keyfile=k.pem&verify=verify_peer&server_name_indication=other",
    );
    assert_eq!(
        uri.parameters(),
        &Parameters {
            password: None,
            cadata: None,
            heartbeat: Some(5),
            connection_timeout: Some(Duration::from_secs(10)),
            channel_max: Some(100),
            frame_max: Some(8192),
            auth_mechanisms: vec![Sasl::External, Sasl::Plain],
            cacertfile: Some("/ca&.pem".to_owned()),
            certfile: Some("/c.pem".to_owned()),
            keyfile: Some("k.pem".to_owned()),
            verify: Some(Verify::Peer),
            server_name_indication: Some(ServerName::Name("other".to_owned())),
        }
    );
    let uri = parse("amqps://host?verify=verify_none&server_name_indication=disable");
    assert_eq!(uri.parameters().verify, Some(Verify::None));
    assert_eq!(
        uri.parameters().server_name_indication,
        Some(ServerName::Disabled)
    );
    assert_eq!(
        parse("amqp://host?&&heartb%65at=%30&")
            .parameters()
            .heartbeat,
        Some(0)
    );
    assert_eq!(parse("amqp://host/").parameters(), &Parameters::default());
}

#[test]
fn errors_name_parameters_with_invalid_values() {
    let faulty = [
        (
            "heartbeat",
            &["", "65536", "-1", "+1", "1.5", "5s", "0x5"][..],
        ),
        (
            "connection_timeout",
            &["", "0", "4294967296", "-1", "infinity"],
        ),
        ("channel_max", &["", "65536", "all"]),
        ("frame_max", &["", "1", "4095", "4294967296"]),
        (
            "auth_mechanism",
            &["", "plain2", "plain,external", "scram-sha-256"],
        ),
        ("cacertfile", &[""]),
        ("certfile", &[""]),
        ("keyfile", &[""]),
        ("verify", &["", "peer", "true", "VERIFY_NONE"]),
        ("server_name_indication", &[""]),
        ("fail_if_no_peer_cert", &["", "1", "True"]),
        ("customize_hostname_check", &["", "none"]),
        ("depth", &["", "-1", "0", "5"]),
    ];
    for (name, values) in faulty {
        for value in values {
            let error = error(&format!("amqps://host/?{name}={value}"));
            assert!(
                matches!(error, UriError::ParameterValue { name: named, .. } if named == name),
                "{name}={value}: {error:?}"
            );
            assert!(error.to_string().contains(name), "{error}");
        }
    }
    for value in ["0", "4096", "4294967295"] {
        parse(&format!("amqp://host/?frame_max={value}"));
    }
}

#[test]
fn errors_name_repeated_and_unknown_parameters() {
    for (query, name) in [
        ("heartbeat=5&heartbeat=5", "heartbeat"),
        (
            "connection_timeout=5&channel_max=1&connection_timeout=6",
            "connection_timeout",
        ),
        ("channel_max=1&channel_max=1", "channel_max"),
        ("frame_max=0&frame_max=0", "frame_max"),
        (
            "auth_mechanism=plain&auth_mechanism=plain",
            "auth_mechanism",
        ),
        ("cacertfile=a&cacertfile=b", "cacertfile"),
        ("verify=verify_none&verify=verify_peer", "verify"),
        (
            "server_name_indication=a&server_name_indication=disable",
            "server_name_indication",
        ),
    ] {
        let error = error(&format!("amqps://host/?{query}"));
        assert_eq!(error, UriError::RepeatedParameter { name }, "{query}");
    }
    for name in
        "cacertfle ca_file CACertFile cretfile kyefile vreify verify[] dpeth sni ssl use_tls \
        sever_name_indication authMechanism auht_mechansim login_method user psasword vhost \
        pinfile pinned pins pinning pinSHA256 serverPin thumbprint crlfile pemfile rootca cabundle"
            .split(' ')
    {
        let error = error(&format!("amqps://host/?{name}=5"));
        assert_eq!(
            error,
            UriError::UnknownParameter {
                name: name.to_owned()
            }
        );
    }
}

#[test]
fn the_uris_of_other_clients_are_accepted() {
    let clean = "amqp://host:5672/%2f".parse::<Uri>().expect("valid");
    for end in [
        "//",
        "/%2f?timeout=10",
        "//?connection_attempts=3&retry_delay=1&locale=en_US&name=a=b",
        "//?hartbeat=5&routing_key=a&passive&=5&ping&ping_interval=1&sleep_interval=1",
    ] {
        let uri = format!("amqp://host:5672{end}").parse::<Uri>();
        assert_eq!(uri.as_ref(), Ok(&clean), "{end}");
    }
}

#[test]
fn an_unknown_parameter_hides_no_setting_and_no_password() {
    let name = "timeout".to_owned();
    for (text, expected) in [
        (
            "amqps://a?timeout=1;cacertfile=ca",
            UriError::UnknownParameter { name },
        ),
        (
            "amqp://a?timeout=1,amqps://b",
            UriError::Differs { number: 2 },
        ),
        ("amqp://app:12?tail@host", UriError::UnescapedUserInfo),
    ] {
        assert_eq!(error(text), expected, "{text}");
    }
}

#[test]
fn parameters_that_ask_for_what_the_client_does_anyway_change_nothing() {
    let clean: &str = "amqps://host?certfile=/c.pem&auth_mechanism=external";
    for parameter in [
        "fail_if_no_peer_cert=true",
        "fail_if_no_peer_cert=false",
        "customize_hostname_check=https",
        "depth=6",
        "depth=10",
    ] {
        assert_eq!(parse(&format!("{clean}&{parameter}")), parse(clean));
    }
}

#[test]
fn a_misplaced_passphrase_is_refused_and_not_shown() {
    for uri in [
        "amqp://host?password=hunter2",
        "amqps://host?password=hunter2",
        "amqps://host?certfile=a&password=hunter2\u{a0}&hunter3",
        "amqps://host?certfile=a&password=hunter2&password=hunter3",
        "amqps://one?certfile=a,amqps://two?password=hunter2",
    ] {
        let shown: String = format!("{0} {0:?}", error(uri));
        assert!(shown.contains("`password`"), "{shown}");
        assert!(!shown.contains("hunter"), "{shown}");
    }
}

#[test]
fn a_passphrase_needs_its_feature_and_is_shown_only_on_request() {
    let text = "amqps://host?certfile=a&password=hunter%262";
    if cfg!(feature = "encrypted-keys") {
        let uri = parse(text);
        assert_eq!(uri.parameters().password, Some("hunter&2".into()));
        assert_eq!(uri.to_string(), "amqps://host?certfile=a&password=***");
        assert_eq!(uri.to_string_with_password(), text);
        let other = parse("amqps://host?certfile=a&password=other");
        let shown = |uri: &Uri| format!("{uri:?} {:?}", uri.parameters());
        assert_eq!(shown(&uri), shown(&other));
    } else {
        assert_eq!(error(text), UriError::KeyPassword);
        assert!(
            error(text)
                .to_string()
                .contains("built without its feature")
        );
    }
}

#[test]
fn tls_parameters_without_tls_are_refused() {
    for (name, value) in [
        ("cacertfile", "a"),
        ("certfile", "a"),
        ("keyfile", "a"),
        ("verify", "verify_none"),
        ("server_name_indication", "a"),
        ("fail_if_no_peer_cert", "true"),
        ("customize_hostname_check", "https"),
        ("depth", "10"),
    ] {
        let error = error(&format!("amqp://host/?{name}={value}"));
        assert_eq!(error, UriError::TlsParameter { name });
    }
}

#[test]
fn the_password_is_masked_unless_asked_for() {
    let uri =
        parse("amqps://user:hunter%322@[::1]:1234/%2f?verify=verify_none&auth_mechanism=plain");
    let masked = "amqps://user:***@[::1]:1234/%2F?verify=verify_none&auth_mechanism=plain";
    assert_eq!(uri.to_string(), masked);
    assert_eq!(format!("{uri:?}"), format!("Uri({masked})"));
    assert_eq!(
        uri.to_string_with_password(),
        masked.replace("***", "hunter22")
    );
}

/// Every URI parser splits a password at an unescaped `/`, `?` or `#`. Errors must not show either part.
#[test]
fn no_error_shows_a_part_of_a_password() {
    for text in [
        "amqp://user:12?hunter2@host",
        "amqp://user:12?x=1&hunter2@host",
        "amqp://user:12/x?hunter2=@host/",
        "amqp://user:12/hunter2@host",
        "amqp://user:12/hunter2@host?heartbeat=3",
        "amqp://user:hunter2/3@host",
        "amqp://user:p@ss/hunter2@host",
        "amqp://user:hunter2#3@host",
        "amqp://user:hunter2?heartbeat=x@host",
        "amqp://user@corp:hunter2?3@host",
    ] {
        let error = error(text);
        assert_eq!(error, UriError::UnescapedUserInfo, "{text}");
    }
    for text in [
        "amqp://user:hunter2%@host",
        "amqp://user:hunter2%FF@host",
        "amqp://user:hunter2@ho|st",
        "amqp://user:hunter2@host:x",
        "amqp://user:hunter2@host/a/b",
        "amqp://user:hunter2@host?ssl=1",
        "amqp://user:hunter2@host?heartbeat=x",
        "amqp://user:hunter2",
        "amqp://user:hunter2 @host",
        "http://user:hunter2@host",
    ] {
        let error = error(text);
        let shown = format!("{error} {error:?}");
        assert!(!shown.contains("hunter"), "{shown}");
    }
}

fn any_text() -> impl Strategy<Value = String> {
    prop_oneof![
        any::<String>(),
        "[a-z.%/:@?#\\[\\]+& ]{0,12}",
        Just(".".to_owned()),
        Just("..".to_owned())
    ]
}

fn any_host() -> impl Strategy<Value = String> {
    prop_oneof![
        "[A-Za-z0-9._~!$&'()*+,;=-]{1,40}",
        any::<std::net::Ipv4Addr>().prop_map(|address| address.to_string()),
        // An IPv4 address inside would be written in another way than by std.
        any::<std::net::Ipv6Addr>()
            .prop_filter("has no IPv4 address", |address| address
                .to_ipv4_mapped()
                .is_none())
            .prop_map(|address| address.to_string()),
    ]
}

prop_compose! {
    fn any_address()(
        host in proptest::option::of(any_host()),
        port in proptest::option::of(1..=u16::MAX),
    ) -> Address {
        Address { host, port }
    }
}

prop_compose! {
    fn any_parameters()(
        heartbeat: Option<u16>,
        connection_timeout in proptest::option::of(1..=u32::MAX),
        channel_max: Option<u16>,
        frame_max in proptest::option::of(prop_oneof![Just(0), 4096..=u32::MAX]),
        auth_mechanisms in proptest::sample::subsequence(
            vec![Sasl::AmqPlain, Sasl::External, Sasl::Plain, Sasl::Anonymous], 0..=4
        ).prop_shuffle(),
        cacertfile in proptest::option::of(
            any_text().prop_filter("a path", |path| !path.is_empty() && !secrets::is_in(path))
        ),
        certfile in proptest::option::of("[a-o/+&=%]{1,20}"),
        keyfile in proptest::option::of("[a-o/+&=%]{1,20}"),
        verify in proptest::option::of(prop_oneof![Just(Verify::Peer), Just(Verify::None)]),
        server_name_indication in proptest::option::of(prop_oneof![
            Just(ServerName::Disabled),
            "[a-z.]{8,20}".prop_map(ServerName::Name),
        ]),
    ) -> Parameters {
        let connection_timeout = connection_timeout.map(|ms| Duration::from_millis(ms.into()));
        Parameters {
            password: None,
            cadata: None,
            heartbeat, connection_timeout, channel_max, frame_max, auth_mechanisms,
            cacertfile, certfile, keyfile, verify, server_name_indication,
        }
    }
}

prop_compose! {
    fn any_uri()(
        tls: bool,
        username in proptest::option::of(any_text()),
        password in proptest::option::of(any_text()),
        addresses in prop_oneof![
            any_address().prop_map(|address| vec![address]),
            proptest::collection::vec(any_address().prop_filter("not empty", |it| *it != Address::default()), 2..4),
        ],
        vhost in proptest::option::of(any_text().prop_filter("a short string", |v| v.len() <= 255)),
        mut parameters in any_parameters(),
    ) -> Uri {
        // A URI with a password always has a user name, although the name may be empty.
        let username = if password.is_some() { username.or(Some(String::new())) } else { username };
        if !tls {
            parameters = Parameters {
                cacertfile: None, certfile: None, keyfile: None, verify: None,
                server_name_indication: None,
                ..parameters
            };
        }
        Uri {
            scheme: if tls { Scheme::Amqps } else { Scheme::Amqp },
            username,
            password: password.map(Secret::from),
            addresses, vhost, parameters,
        }
    }
}

proptest! {
    #[test]
    fn any_uri_round_trips_through_text(uri in any_uri()) {
        let text = uri.to_string_with_password();
        prop_assert_eq!(text.parse::<Uri>(), Ok(uri), "{}", text);
    }

    #[test]
    fn the_masked_text_does_not_depend_on_the_password(uri in any_uri(), passwords in [any_text(), any_text()]) {
        let username = uri.username.clone().or(Some(String::new()));
        let [uri, changed] = passwords.map(|password| {
            Uri { username: username.clone(), password: Some(password.into()), ..uri.clone() }
        });
        prop_assert_eq!(uri.to_string(), changed.to_string());
        prop_assert_eq!(format!("{uri:?}"), format!("{changed:?}"));
    }

    #[test]
    fn any_string_is_a_uri_or_an_error(text: String) {
        let _ = text.parse::<Uri>();
    }
}

#[test]
fn any_text_after_the_scheme_gives_a_uri_or_an_error() {
    let texts = "amqps?://([a-z0-9%@:/?#\\[\\].&=, ]|,amqp://|heartbeat=|verify=|\\PC){0,24}";
    let mut runner = TestRunner::new(ProptestConfig::with_cases(1000));
    let accepted = Cell::new(0);
    let result = runner.run(&texts, |text| {
        if let Ok(uri) = text.parse::<Uri>() {
            accepted.set(accepted.get() + 1);
            let again = uri.to_string_with_password();
            prop_assert_eq!(again.parse::<Uri>(), Ok(uri), "{}", again);
        }
        Ok(())
    });
    result.unwrap();
    assert!((50..950).contains(&accepted.get()), "{accepted:?}");
}
