// The clocks, address, disk and HSM of one test machine. Its programs preload this library, and use it as their PKCS#11 module.
// The test controls it through the shared file $MACHINE_HARDWARE.
#ifndef __x86_64__
#error "the accidents need an x86-64 machine"
#endif
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

// The same fields as `Hardware` in machine.py.
static volatile struct {
    long date_error, skipped, booted_at, login_hangs, audit_hangs, sync_seconds, hanging_calls;
} healthy, *hardware = &healthy;

static int read_clock(clockid_t id, struct timespec *time) {
    if (syscall(SYS_clock_gettime, id, time)) return -errno;
    if (id == CLOCK_REALTIME || id == CLOCK_REALTIME_COARSE) time->tv_sec += hardware->skipped + hardware->date_error;
    if (id == CLOCK_BOOTTIME) time->tv_sec += hardware->skipped - hardware->booted_at;
    return 0;
}

// Released programs call the vDSO directly, so libfaketime has no effect on them. Redirect this process's copy of it.
__attribute__((constructor)) static void start(void) {
    int file = open(getenv("MACHINE_HARDWARE"), O_RDWR);
    hardware = mmap(0, sizeof healthy, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    unsigned char jump[12] = {0x48, 0xb8, [10] = 0xff, 0xe0};  // mov rax, TARGET; jmp rax
    void *target = read_clock;
    memcpy(jump + 2, &target, sizeof target);
    void *original = dlsym(dlopen("linux-vdso.so.1", RTLD_NOW | RTLD_NOLOAD), "__vdso_clock_gettime");
    int memory = open("/proc/self/mem", O_RDWR);
    if (hardware == MAP_FAILED || syscall(SYS_pwrite64, memory, jump, sizeof jump, original) != sizeof jump) {
        perror("cannot redirect the clock");
        abort();
    }
    close(memory);
    close(file);
}

// Connects from the loopback address $MACHINE_IP, so that routing rules can tell the machines apart.
int connect(int fd, const struct sockaddr *to, socklen_t size) {
    struct sockaddr_in from = {AF_INET};
    if (to->sa_family == AF_INET && getenv("MACHINE_IP") && inet_aton(getenv("MACHINE_IP"), &from.sin_addr))
        bind(fd, (struct sockaddr *)&from, sizeof from);
    return syscall(SYS_connect, fd, to, size);
}

static void hang_while(volatile long *flag) {
    if (*flag) hardware->hanging_calls++;
    while (*flag) usleep(50000);
}

static void before_write(int fd) {
    if (!hardware->audit_hangs) return;
    char link[40], path[512] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    if (readlink(link, path, sizeof path - 1) > 0 && strstr(path, "/audit/")) hang_while(&hardware->audit_hangs);
}

static void before_sync(int fd) {
    before_write(fd);
    if (hardware->sync_seconds) sleep(hardware->sync_seconds);
}

int fsync(int fd) { before_sync(fd); return syscall(SYS_fsync, fd); }
int fdatasync(int fd) { before_sync(fd); return syscall(SYS_fdatasync, fd); }
ssize_t write(int fd, const void *bytes, size_t n) { before_write(fd); return syscall(SYS_write, fd, bytes, n); }
ssize_t pwrite64(int fd, const void *bytes, size_t n, off64_t at) { before_write(fd); return syscall(SYS_pwrite64, fd, bytes, n, at); }

// CK_FUNCTION_LIST of PKCS#11 2.40.
static struct functions {
    long version;
    void *before[18];
    long (*login)(long session, long user, char *pin, long length);
    void *after[49];
} *softhsm, own;

static long login(long session, long user, char *pin, long length) {
    hang_while(&hardware->login_hangs);
    return softhsm->login(session, user, pin, length);
}

long C_GetFunctionList(struct functions **list) {
    void *module = dlopen(getenv("MACHINE_SOFTHSM"), RTLD_NOW | RTLD_DEEPBIND);
    if (!module) return 5;  // CKR_GENERAL_ERROR
    long (*get)(struct functions **) = dlsym(module, "C_GetFunctionList");
    get(&softhsm);
    own = *softhsm;
    own.login = login;
    *list = &own;
    return 0;
}
