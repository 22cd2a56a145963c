// Keeps a copy of what is certainly on the disk, for a program that is started with LD_PRELOAD.
//
// SYNCED_FROM is the folder to watch. In SYNCED_TO, "names" lists the files that were in it at its last sync, and each
// file has the content that it had when its last sync began. Everything else may be lost in a power cut.

#define _GNU_SOURCE
#include <dirent.h>
#include <dlfcn.h>
#include <fcntl.h>
#include <limits.h>
#include <linux/aio_abi.h>
#include <pthread.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static pthread_mutex_t one_at_a_time = PTHREAD_MUTEX_INITIALIZER;

static void copy_names(const char *folder, const char *to) {
    FILE *names = fopen(to, "w");
    DIR *entries = opendir(folder);
    for (struct dirent *each; (each = readdir(entries));)
        if (each->d_name[0] != '.') fprintf(names, "%s\n", each->d_name);
    closedir(entries);
    fclose(names);
}

static void copy_content(int from, const char *to) {
    static char buffer[1 << 16];
    struct stat now;
    fstat(from, &now);  // what is appended from here on need not be there
    int copy = open(to, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0600);
    for (off_t at = 0; at < now.st_size;) {
        off_t left = now.st_size - at;
        ssize_t got = pread(from, buffer, left < (off_t)sizeof buffer ? left : sizeof buffer, at);
        if (got <= 0 || write(copy, buffer, got) != got) abort();
        at += got;
    }
    close(copy);
}

static int sync_and_copy(int file, const char *how) {
    int (*sync_file)(int) = dlsym(RTLD_NEXT, how);
    const char *from = getenv("SYNCED_FROM"), *to = getenv("SYNCED_TO");
    char link[64], path[PATH_MAX], copy[PATH_MAX + 8], place[PATH_MAX];
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    ssize_t length = readlink(link, path, sizeof path - 1);
    if (length < 0 || !from || !to) return sync_file(file);
    path[length] = 0;
    int is_folder = !strcmp(path, from);
    if (!is_folder && (strncmp(path, from, strlen(from)) || path[strlen(from)] != '/')) return sync_file(file);
    snprintf(place, sizeof place, "%s/%s", to, is_folder ? "names" : path + strlen(from) + 1);
    snprintf(copy, sizeof copy, "%s.new", place);
    pthread_mutex_lock(&one_at_a_time);
    if (is_folder) {
        copy_names(from, copy);
    } else {
        int readable = open(link, O_RDONLY | O_CLOEXEC);
        copy_content(readable, copy);
        close(readable);
    }
    int failed = sync_file(file);
    if (!failed) rename(copy, place);
    pthread_mutex_unlock(&one_at_a_time);
    return failed;
}

// The kernel's own syncs: see io_submit(2). The file is synced before the kernel gets the request.
long syscall(long number, ...) {
    long (*call)(long, ...) = dlsym(RTLD_NEXT, "syscall");
    va_list arguments;
    long given[6];
    va_start(arguments, number);
    for (int at = 0; at < 6; at++) given[at] = va_arg(arguments, long);
    va_end(arguments);
    if (number == SYS_io_submit)
        for (long at = 0; at < given[1]; at++) {
            struct iocb *request = ((struct iocb **)given[2])[at];
            if (request->aio_lio_opcode == IOCB_CMD_FDSYNC) sync_and_copy(request->aio_fildes, "fdatasync");
        }
    return call(number, given[0], given[1], given[2], given[3], given[4], given[5]);
}

int fsync(int file) { return sync_and_copy(file, "fsync"); }
int fdatasync(int file) { return sync_and_copy(file, "fdatasync"); }
