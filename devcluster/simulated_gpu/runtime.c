// A CUDA runtime and driver without a GPU: device memory is host memory, and all work is done at
// once. With this library preloaded, torch's own code for devices, streams, generators and the
// caching allocator runs. `build_environment` sets the variables that describe the cards.
//
// Functions declare only the leading parameters that they use, which the C calling conventions of
// Linux allow. Each process has the whole memory of a card to itself.
#define _GNU_SOURCE
#include <driver_types.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>

enum { MAX_CARDS = 16, PAGE = 4096, OLDEST_DRIVER = 13000 };
static const char NAME[] = "Simulated GPU";

static __thread int current_device, last_error;
static atomic_bool has_context[MAX_CARDS];

static int fail(int code) { return last_error = code; }

static long read_setting(const char *name) {
    const char *value = getenv(name);
    if (!value) {
        fprintf(stderr, "simulated GPU: %s was not passed on to this process\n", name);
        abort();
    }
    return atol(value);
}

static size_t read_capacity(void) { return (size_t)read_setting("SIMULATED_GPU_MIB") << 20; }

// Python must find startup/sitecustomize.py even if the parent process has replaced PYTHONPATH.
extern void Py_Initialize(void) __attribute__((weak));

__attribute__((constructor)) static void extend_python_path(void) {
    const char *startup = getenv("SIMULATED_GPU_STARTUP"), *path = getenv("PYTHONPATH");
    if (!Py_Initialize || !startup || (path && strstr(path, startup))) return;
    char *extended;
    bool has_path = path && *path;
    if (asprintf(&extended, "%s%s%s", startup, has_path ? ":" : "", has_path ? path : "") < 0) abort();
    setenv("PYTHONPATH", extended, true);
    free(extended);
}

// Visible devices

static int visible_cards[MAX_CARDS], visible_count;

// The card that an entry of CUDA_VISIBLE_DEVICES names by its index or its UUID, or else -1.
static int parse_card(const char *entry, int cards) {
    char *end;
    bool is_uuid = strncmp(entry, "GPU-", 4) == 0;
    const char *digits = is_uuid ? entry + 4 : entry;
    long card = is_uuid ? strtol(digits, &end, 16) - 0x10000000 : strtol(digits, &end, 10);
    return end != digits && card >= 0 && card < cards ? card : -1;
}

// As in CUDA, an invalid entry ends the list, and a repeated entry hides all cards.
static void find_visible_cards(void) {
    int cards = read_setting("SIMULATED_GPU_COUNT");
    const char *entry = getenv("CUDA_VISIBLE_DEVICES");
    if (!entry) {
        for (; visible_count < cards; visible_count++) visible_cards[visible_count] = visible_count;
        return;
    }
    bool is_listed[MAX_CARDS] = {false};
    for (int card; (card = parse_card(entry, cards)) >= 0; entry++) {
        if (is_listed[card]) {
            visible_count = 0;
            return;
        }
        is_listed[card] = true;
        visible_cards[visible_count++] = card;
        if (!(entry = strchr(entry, ','))) return;
    }
}

static int count_devices(void) {
    static pthread_once_t once = PTHREAD_ONCE_INIT;  // CUDA too reads the variable only once
    pthread_once(&once, find_visible_cards);
    return visible_count;
}

static bool is_device(int device) { return device >= 0 && device < count_devices(); }

// Card 2 is GPU-10000002-0000-0000-0000-000000000000.
static cudaUUID_t make_uuid(int device) { return (cudaUUID_t){{0x10, 0, 0, visible_cards[device]}}; }

// The driver API, whose error codes have the same numbers as the runtime's

int cuInit(void) { return count_devices() ? cudaSuccess : cudaErrorNoDevice; }

int cuDriverGetVersion(int *version) {
    *version = read_setting("SIMULATED_GPU_DRIVER");
    return cudaSuccess;
}

int cuDeviceGetCount(int *count) {
    *count = count_devices();
    return *count ? cudaSuccess : cudaErrorInitializationError;
}

int cuDeviceGet(int *device, int ordinal) {
    *device = ordinal;
    return is_device(ordinal) ? cudaSuccess : cudaErrorInvalidDevice;
}

int cuDeviceGetName(char *name, int length, int device) {
    snprintf(name, length, "%s", NAME);
    return is_device(device) ? cudaSuccess : cudaErrorInvalidDevice;
}

int cuDeviceGetUuid_v2(cudaUUID_t *uuid, int device) {
    if (!is_device(device)) return cudaErrorInvalidDevice;
    *uuid = make_uuid(device);
    return cudaSuccess;
}

int cuDeviceTotalMem_v2(size_t *bytes, int device) {
    *bytes = read_capacity();
    return is_device(device) ? cudaSuccess : cudaErrorInvalidDevice;
}

int cuDeviceGetAttribute(int *value, int attribute, int device) {
    if (attribute != cudaDevAttrComputeMode) return cudaErrorNotSupported;
    *value = cudaComputeModeDefault;
    return is_device(device) ? cudaSuccess : cudaErrorInvalidDevice;
}

int cuDevicePrimaryCtxGetState(int device, unsigned *flags, int *active) {
    if (!is_device(device)) return cudaErrorInvalidDevice;
    *flags = 0;
    *active = has_context[device];
    return cudaSuccess;
}

// Devices and errors

int cudaDriverGetVersion(int *version) { return cuDriverGetVersion(version); }

int cudaGetDeviceCount(int *count) {
    if (read_setting("SIMULATED_GPU_DRIVER") < OLDEST_DRIVER) return fail(cudaErrorInsufficientDriver);
    *count = count_devices();
    return *count ? cudaSuccess : fail(cudaErrorNoDevice);
}

int cudaGetDevice(int *device) {
    *device = current_device;
    return cudaSuccess;
}

int cudaSetDevice(int device) {
    if (!is_device(device)) return fail(cudaErrorInvalidDevice);
    current_device = device;
    has_context[device] = true;
    return cudaSuccess;
}

int cudaGetDeviceProperties(struct cudaDeviceProp *properties, int device) {
    if (!is_device(device)) return fail(cudaErrorInvalidDevice);
    long capability = read_setting("SIMULATED_GPU_CAPABILITY");
    *properties = (struct cudaDeviceProp){
        .uuid = make_uuid(device),
        .major = capability / 10,
        .minor = capability % 10,
        .totalGlobalMem = read_capacity(),
        .warpSize = 32,
        .multiProcessorCount = 128,
        .maxThreadsPerBlock = 1024,
        .memoryBusWidth = 384,
    };
    strcpy(properties->name, NAME);
    return cudaSuccess;
}

/* Transformers chooses how to compute a mixture of experts by the memory's speed, here in kHz. */
int cudaDeviceGetAttribute(int *value, enum cudaDeviceAttr attribute, int device) {
    if (!is_device(device)) return fail(cudaErrorInvalidDevice);
    if (attribute != cudaDevAttrMemoryClockRate) return fail(cudaErrorCallRequiresNewerDriver);
    *value = 10'501'000;
    return cudaSuccess;
}

int cudaPeekAtLastError(void) { return last_error; }

int cudaGetLastError(void) {
    int code = last_error;
    last_error = cudaSuccess;
    return code;
}

// Device memory. Each block follows a page with its header, and untouched pages cost nothing.

struct header {
    size_t size;
    int device;
};
static atomic_size_t used_bytes[MAX_CARDS];

int cudaMalloc(void **pointer, size_t size) {
    has_context[current_device] = true;
    if (used_bytes[current_device] + size > read_capacity()) return fail(cudaErrorMemoryAllocation);
    int flags = MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE;
    struct header *header = mmap(NULL, PAGE + size, PROT_READ | PROT_WRITE, flags, -1, 0);
    if (header == MAP_FAILED) return fail(cudaErrorMemoryAllocation);
    madvise(header, PAGE + size, MADV_NOHUGEPAGE);
    *header = (struct header){.size = size, .device = current_device};
    used_bytes[current_device] += size;
    *pointer = (char *)header + PAGE;
    return cudaSuccess;
}

int cudaFree(void *pointer) {
    if (!pointer) return cudaSuccess;
    struct header *header = (struct header *)((char *)pointer - PAGE);
    used_bytes[header->device] -= header->size;
    return munmap(header, PAGE + header->size) ? fail(cudaErrorInvalidValue) : cudaSuccess;
}

int cudaMemGetInfo(size_t *unused, size_t *total) {
    has_context[current_device] = true;
    *total = read_capacity();
    *unused = *total - used_bytes[current_device];
    return cudaSuccess;
}

int cudaMemcpy(void *to, const void *from, size_t size) {
    memmove(to, from, size);
    return cudaSuccess;
}

int cudaMemcpyAsync(void *to, const void *from, size_t size) { return cudaMemcpy(to, from, size); }

// Pinned memory comes from one range, by which it is recognized. torch caches it, so none is freed.

static char pinned[1 << 30] __attribute__((aligned(PAGE)));
static atomic_size_t pinned_bytes;

int cudaHostAlloc(void **pointer, size_t size) {
    size_t start = atomic_fetch_add(&pinned_bytes, (size + 63) / 64 * 64);
    if (start + size > sizeof pinned) return fail(cudaErrorMemoryAllocation);
    *pointer = pinned + start;
    return cudaSuccess;
}

int cudaPointerGetAttributes(struct cudaPointerAttributes *attributes, const char *pointer) {
    bool is_pinned = pointer >= pinned && pointer < pinned + sizeof pinned;
    *attributes = (struct cudaPointerAttributes){
        .type = is_pinned ? cudaMemoryTypeHost : cudaMemoryTypeUnregistered,
    };
    return cudaSuccess;
}

// Streams and events are only distinct handles, because no work is ever pending.

static int succeed(void) { return cudaSuccess; }

static int create_handle(size_t *handle) {
    static atomic_size_t next = 32;  // CUDA reserves the lowest values for its default streams
    *handle = atomic_fetch_add(&next, 16);
    return cudaSuccess;
}

static int report_no_capture(void *stream, int *status) {
    *status = cudaStreamCaptureStatusNone;
    return cudaSuccess;
}

// kernels.py replaces the kernels, so a launch means that it has missed one.
static int refuse_launch(void) { return fail(cudaErrorNotSupported); }

int cudaDeviceGetStreamPriorityRange(int *least, int *greatest) {
    *least = 0;
    *greatest = -3;
    return cudaSuccess;
}

int cudaEventElapsedTime(float *milliseconds) {
    *milliseconds = 1;
    return cudaSuccess;
}

int cudaGetDriverEntryPointByVersion(
    const char *name, void **function, unsigned version, unsigned long long flags, int *status
) {
    *function = succeed;
    if (status) *status = cudaDriverEntryPointSuccess;
    return cudaSuccess;
}

#define ALIAS(name, function) extern __typeof__(function) name __attribute__((alias(#function)))
ALIAS(cudaEventCreate, create_handle);
ALIAS(cudaEventCreateWithFlags, create_handle);
ALIAS(cudaStreamCreate, create_handle);
ALIAS(cudaStreamCreateWithFlags, create_handle);
ALIAS(cudaStreamCreateWithPriority, create_handle);
ALIAS(cudaStreamGetCaptureInfo, report_no_capture);
ALIAS(cudaStreamIsCapturing, report_no_capture);
ALIAS(cudaLaunchKernel, refuse_launch);
ALIAS(__cudaLaunchKernel, refuse_launch);
ALIAS(cudaDeviceSynchronize, succeed);
ALIAS(cudaEventDestroy, succeed);
ALIAS(cudaEventQuery, succeed);
ALIAS(cudaEventRecord, succeed);
ALIAS(cudaEventRecordWithFlags, succeed);
ALIAS(cudaEventSynchronize, succeed);
ALIAS(cudaFreeHost, succeed);
ALIAS(cudaStreamDestroy, succeed);
ALIAS(cudaStreamQuery, succeed);
ALIAS(cudaStreamSynchronize, succeed);
ALIAS(cudaStreamWaitEvent, succeed);
ALIAS(cudaThreadExchangeStreamCaptureMode, succeed);
