/* scripts/bench preloads this into RabbitMQ. While the node's home has a file `slow-disk`, each
 * fdatasync takes as many more microseconds as that file says. */
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

int fdatasync(int descriptor) {
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/slow-disk", getenv("HOME"));

    FILE *file = fopen(path, "re");
    if (file) {
        unsigned micros;
        if (fscanf(file, "%u", &micros) == 1) usleep(micros);
        fclose(file);
    }
    return syscall(SYS_fdatasync, descriptor);
}
