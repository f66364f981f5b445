// A fake libcuda.so.1 for machines without a GPU, with the driver's functions that Assay uses. Kernels run on the CPU
// (crates/model/kernels/host.cpp), and each stream has its own thread. Invalid calls are refused as by the driver. An
// inaccessible page follows each allocation.
//
// Environment variables for tests:
//   FAKE_CUDA_DEVICES  number of GPUs (1)
//   FAKE_CUDA_MEMORY   memory of each GPU in bytes (4 GiB)
//   FAKE_CUDA_VERSION  the version of CUDA that the driver supports (13000)
//   FAKE_CUDA_CAPABILITY  the compute capability (9). With 7.5, only the kernels and shared memory of a T4 exist
//   FAKE_CUDA_IDLE     the start of the names of kernels that do nothing on the last GPU
//   FAKE_CUDA_INT8_FAULT  a fault of a kernel for int8: see int8_faults.h
//   FAKE_CUDA_READ_FLIPS  if set, each copy from a GPU to the pinned memory of another one has a wrong bit
//   FAKE_CUDA_FAULT    a file that injects a fault when it is created: see `Faults`
//   FAKE_CUDA_REPORT   the file for incorrect use of the driver, and for objects that are left at the end
//   FAKE_CUDA_TIMELINE the file for the operations of each stream: "GPU STREAM FROM TO WHAT", in microseconds
//   FAKE_CUDA_BLOCKING  if set, the calling thread does the work of a stream, and the timeline also has the allocations.
//                      All other time is then the program's own. Only for single ranks
#include "fake.h"

#include <dlfcn.h>
#include <sys/mman.h>
#include <unistd.h>

#include <algorithm>
#include <atomic>
#include <chrono>
#include <condition_variable>
#include <cstdlib>
#include <cstring>
#include <deque>
#include <fstream>
#include <thread>
#include <utility>
#include <vector>

#include "int8.h"
#include "int8_faults.h"
#include "kernels.h"

extern "C" int assay_host_launch(const char* name, const uint64_t* args, const unsigned* shape);

namespace {

// cuda.h: CUresult
enum Result {
    SUCCESS = 0, INVALID_VALUE = 1, OUT_OF_MEMORY = 2, NOT_INITIALIZED = 3, INVALID_DEVICE = 101, INVALID_CONTEXT = 201,
    INVALID_HANDLE = 400, NOT_FOUND = 500, NOT_READY = 600, ILLEGAL_ADDRESS = 700, LAUNCH_OUT_OF_RESOURCES = 701,
    LAUNCH_FAILED = 719, UNSUPPORTED_PTX_VERSION = 222,
};

constexpr size_t ALIGNMENT = 256, PLAIN_SHARED = 48 << 10, TURING_SHARED = 64 << 10;
// The shared memory of a block on an L40S. No later GPU than Turing has less, and they all get the same kernels.
constexpr size_t MOST_SHARED = 99 << 10;
constexpr unsigned char UNSET = 0xff, BEYOND = 0xa5;
constexpr auto BUS = std::chrono::microseconds(300);  // delay of a copy from or to pinned memory

using Clock = std::chrono::steady_clock;

size_t variable(const char* name, size_t otherwise) {
    const char* text = getenv(name);
    return text ? strtoull(text, nullptr, 10) : otherwise;
}

// Returns the compute capability: 75 is 7.5.
int capability() {
    const char* text = getenv("FAKE_CUDA_CAPABILITY");
    return text ? static_cast<int>(atof(text) * 10 + 0.5) : 90;
}

bool is_turing() { return capability() < 80; }

bool is_blocking() {
    static const bool is_set = getenv("FAKE_CUDA_BLOCKING");
    return is_set;
}

// Adds an operation that ends now to the timeline.
void note(int device, int stream, const std::string& name, Clock::time_point from) {
    static const char* path = getenv("FAKE_CUDA_TIMELINE");
    if (!path) return;
    static std::mutex lock;
    static std::ofstream file(path);
    const auto time = [](auto point) { return point.time_since_epoch() / std::chrono::microseconds(1); };
    std::lock_guard guard(lock);
    file << device << ' ' << stream << ' ' << time(from) << ' ' << time(Clock::now()) << ' ' << name << std::endl;
}

void wait_for_bus() {
    if (!is_blocking()) std::this_thread::sleep_for(BUS);
}

// The primary context of a GPU. Its handle never changes, as with the driver.
struct Context {
    int device = 0;
    std::atomic<int> sticky{SUCCESS};  // the error of a kernel, which all later calls return
    std::atomic<size_t> used{0};
};

struct Stream {
    Stream(Context* context, int number) : context(context), number(number) {}
    Context* context;
    const int number;
    std::mutex lock;
    std::condition_variable changed;
    std::deque<std::pair<std::string, fake::Work>> queue;
    size_t enqueued = 0, finished = 0;
    bool destroyed = false;

    // Work without a name is not in the timeline.
    size_t add(const std::string& name, fake::Work work) {
        std::lock_guard guard(lock);
        if (is_blocking()) return run(name, std::move(work)), enqueued;
        queue.emplace_back(name, std::move(work));
        changed.notify_all();
        return ++enqueued;
    }
    void wait(size_t until) {
        std::unique_lock guard(lock);
        changed.wait(guard, [&] { return finished >= until; });
    }
    void wait() {
        size_t until;
        {
            std::lock_guard guard(lock);
            until = enqueued;
        }
        wait(until);
    }
    void run(const std::string& name, fake::Work work) {
        const auto from = Clock::now();
        const int code = context->sticky ? SUCCESS : work();
        if (code != SUCCESS) context->sticky = code;
        work = nullptr;
        if (!name.empty()) note(context->device, number, name, from);
    }
    void work() {
        std::unique_lock guard(lock);
        for (;;) {
            changed.wait(guard, [&] { return destroyed || !queue.empty(); });
            if (queue.empty()) return;
            auto [name, next] = std::move(queue.front());
            queue.pop_front();
            guard.unlock();
            run(name, std::move(next));
            guard.lock();
            finished++;
            changed.notify_all();
        }
    }
};

struct Event {
    Context* context;
    bool timed;
    std::shared_ptr<Stream> stream;  // of the last cuEventRecord
    size_t at = 0;
    std::atomic<Clock::time_point> time{};
};

struct Module {
    Context* context;
};

struct Function {
    std::string name;
    size_t bytes;  // size of the arguments
    std::shared_ptr<Module> module;
    std::atomic<size_t> most_shared{PLAIN_SHARED};
};

// An allocation with the GPU's alignment. An inaccessible page follows it, after the padding for alignment.
struct Memory {
    Context* context;
    char *map, *start;
    size_t mapped, bytes;
    std::atomic<int> copying{0};  // copies in progress, for pinned memory

    Memory(Context* context, size_t bytes) : context(context), bytes(bytes) {
        const auto from = Clock::now();
        const size_t page = sysconf(_SC_PAGESIZE), aligned = (bytes + ALIGNMENT - 1) / ALIGNMENT * ALIGNMENT;
        mapped = (aligned + page - 1) / page * page + page;
        map = static_cast<char*>(mmap(nullptr, mapped, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0));
        if (map == MAP_FAILED) abort();
        madvise(map, mapped, MADV_HUGEPAGE);  // page faults take longer than the filling
        start = map + mapped - page - aligned;
        memset(map, BEYOND, start - map);
        memset(start, UNSET, bytes);
        memset(start + bytes, BEYOND, aligned - bytes);
        mprotect(map + mapped - page, page, PROT_NONE);
        if (is_blocking()) note(context->device, 0, "allocation", from);
    }
    ~Memory() {
        const auto from = Clock::now();
        munmap(map, mapped);
        if (is_blocking()) note(context->device, 0, "allocation", from);
    }

    bool holds(const void* address, size_t count) const {
        const auto* from = static_cast<const char*>(address);
        return from >= start && count <= bytes && from - start <= static_cast<ptrdiff_t>(bytes - count);
    }
    bool intact() const {
        const size_t before = start - map, aligned = (bytes + ALIGNMENT - 1) / ALIGNMENT * ALIGNMENT;
        const auto beyond = [](char byte) { return static_cast<unsigned char>(byte) == BEYOND; };
        return std::all_of(map, map + before, beyond) && std::all_of(start + bytes, start + aligned, beyond);
    }
};

// An injected fault. The file contains "FUNCTION N CODE": the Nth call from now on returns the code. With "late" behind
// it, a kernel launch succeeds and the GPU fails with the code. With "gpu1" behind it, only the calls of threads that
// use GPU 1 count. If FUNCTION is the name of a kernel, that launch succeeds and computes nothing. A new file replaces
// the last fault. A file with the suffix ".struck" shows that one has happened.
struct Faults {
    std::mutex lock;
    std::string function, when;
    int calls = 0, code = 0;

    int strike(const char* called, bool late) {
        static const char* path = getenv("FAKE_CUDA_FAULT");
        if (!path) return 0;
        std::lock_guard guard(lock);
        if (access(path, R_OK) == 0) {
            when.clear();
            std::ifstream(path) >> function >> calls >> code >> when;
            unlink(path);
        }
        const bool elsewhere = when.rfind("gpu", 0) == 0 && when != "gpu" + std::to_string(fake::device());
        if (calls == 0 || function != called || late != (when == "late") || elsewhere || --calls > 0) return 0;
        function.clear(), when.clear();
        std::ofstream(std::string(path) + ".struck").close();
        return code;
    }
};

// Never destroyed, because threads may use it until the process ends.
struct Driver {
    std::vector<std::unique_ptr<Context>> contexts;
    std::mutex lock;  // protects `counts`
    std::map<std::string, int> counts;
    Faults faults;
    std::atomic<bool (*)(int)> communicators_have_work{nullptr};
    std::atomic<bool> initialised{false};
    size_t memory = variable("FAKE_CUDA_MEMORY", size_t{4} << 30);
    fake::Handles<Stream> streams{"streams"};
    fake::Handles<Event> events{"events"};
    fake::Handles<Module> modules{"modules"};
    fake::Handles<Function> functions{"functions"};
    std::mutex memory_lock;
    std::map<const char*, std::shared_ptr<Memory>> allocations, pinned;  // by start address

    Driver() {
        for (size_t device = 0; device < variable("FAKE_CUDA_DEVICES", 1); device++) {
            contexts.push_back(std::make_unique<Context>());
            contexts.back()->device = static_cast<int>(device);
        }
    }
    // Returns the allocation that contains an address.
    std::shared_ptr<Memory> find(const std::map<const char*, std::shared_ptr<Memory>>& of, const void* address) {
        std::lock_guard guard(memory_lock);
        auto after = of.upper_bound(static_cast<const char*>(address));
        if (after == of.begin()) return nullptr;
        const auto& memory = std::prev(after)->second;
        return memory->holds(address, 0) ? memory : nullptr;
    }
    void wait(Context* context) {
        std::vector<std::shared_ptr<Stream>> own;
        streams.each([&](auto& stream) { if (stream->context == context) own.push_back(stream); });
        for (auto& stream : own) stream->wait();
    }
};

Driver& driver() {
    static Driver* driver = new Driver;
    return *driver;
}

thread_local Context* current = nullptr;
thread_local std::function<void()> launch_check;

int refuse(const char* function, int code, const std::string& why) {
    fake::complain(std::string(function) + ": error " + std::to_string(code) + ": " + why);
    return code;
}

// Returns the current context at the start of a function, or an error.
int enter(const char* function, Context*& context) {
    if (const int code = driver().faults.strike(function, false)) return code;
    if (!driver().initialised) return refuse(function, NOT_INITIALIZED, "cuInit has not been called");
    context = current;
    if (!context) return refuse(function, INVALID_CONTEXT, "the thread has no context");
    return context->sticky;
}

#define ENTER()                  \
    Context* context = nullptr;  \
    if (const int code = enter(__func__, context)) return code
#define REFUSE(code, why) return refuse(__func__, code, why)

int find_stream(const char* function, Context* context, const void* handle, std::shared_ptr<Stream>& stream) {
    stream = driver().streams.find(handle);
    if (!stream) return refuse(function, INVALID_HANDLE, "no such stream");
    if (stream->context != context) return refuse(function, INVALID_HANDLE, "the stream is of another context");
    return SUCCESS;
}

#define STREAM()                    \
    std::shared_ptr<Stream> stream; \
    if (const int code = find_stream(__func__, context, of, stream)) return code

size_t rounded(size_t bytes) { return (bytes + 511) / 512 * 512; }

__attribute__((destructor)) void report() {
    for (auto& [kind, count] : driver().counts)
        if (count != 0) fake::complain("left: " + std::to_string(count) + " " + kind);
}

}  // namespace

// === for the other fakes ===

namespace fake {

int enqueue(void* of, const std::string& name, Work work) {
    const auto stream = driver().streams.find(of);
    if (!stream || stream->context != current) return refuse("a library", INVALID_HANDLE, "no stream of this context");
    stream->add(name, std::move(work));
    return current->sticky;
}

bool holds(const void* address, size_t bytes) {
    const auto memory = driver().find(driver().allocations, address);
    return memory && memory->context == current && memory->holds(address, bytes);
}

bool reserve(int gpu, ptrdiff_t bytes) {
    auto& used = driver().contexts[gpu]->used;
    if ((used += bytes) <= driver().memory || bytes < 0) return true;
    used -= bytes;
    return false;
}

int device() { return current ? current->device : -1; }

int strike(const char* function) { return driver().faults.strike(function, false); }

void complain(const std::string& what) {
    static const char* path = getenv("FAKE_CUDA_REPORT");
    static std::mutex lock;
    std::lock_guard guard(lock);
    if (path) std::ofstream(path, std::ios::app) << what << std::endl;
    fprintf(stderr, "fake cuda: %s\n", what.c_str());
}

void check_turn(const std::string& call, int gpu) {
    const auto have_work = driver().communicators_have_work.load();
    if (have_work && have_work(gpu)) complain(call + ": a communicator has work on GPU " + std::to_string(gpu));
}

void watch_communicators(bool (*have_work)(int)) { driver().communicators_have_work = have_work; }

void before_next_launch(std::function<void()> check) { launch_check = std::move(check); }

bool is_old_copy(const void* address) {
    Dl_info info;
    return dladdr(address, &info) && strstr(info.dli_fname, "/old/lib");
}

void count(const std::string& kind, int change) {
    std::lock_guard guard(driver().lock);
    driver().counts[kind] += change;
}

}  // namespace fake

extern "C" {

// === the driver, GPUs and contexts ===

int cuDriverGetVersion(int* version) {
    *version = static_cast<int>(variable("FAKE_CUDA_VERSION", 13000));
    return SUCCESS;
}

int cuInit(unsigned flags) {
    if (const int code = fake::strike(__func__)) return code;
    driver().initialised = true;
    return flags == 0 ? SUCCESS : INVALID_VALUE;
}

// A code that the driver does not know has neither a name nor a description.
int cuGetErrorName(int code, const char** name) {
    static const std::map<int, const char*> NAMES{
        {OUT_OF_MEMORY, "CUDA_ERROR_OUT_OF_MEMORY"},
        {ILLEGAL_ADDRESS, "CUDA_ERROR_ILLEGAL_ADDRESS"},
        {LAUNCH_OUT_OF_RESOURCES, "CUDA_ERROR_LAUNCH_OUT_OF_RESOURCES"},
        {LAUNCH_FAILED, "CUDA_ERROR_LAUNCH_FAILED"},
    };
    const auto found = NAMES.find(code);
    *name = found == NAMES.end() ? nullptr : found->second;
    return *name ? SUCCESS : INVALID_VALUE;
}

int cuGetErrorString(int code, const char** text) {
    const int known = cuGetErrorName(code, text);
    if (*text) *text = "an error of the fake driver";
    return known;
}

int cuDeviceGetCount(int* count) {
    *count = static_cast<int>(driver().contexts.size());
    return driver().initialised ? SUCCESS : NOT_INITIALIZED;
}

int cuDeviceGet(int* device, int ordinal) {
    if (ordinal < 0 || ordinal >= static_cast<int>(driver().contexts.size())) return INVALID_DEVICE;
    *device = ordinal;
    return driver().initialised ? SUCCESS : NOT_INITIALIZED;
}

int cuDeviceGetUuid_v2(unsigned char* uuid, int device) {
    for (int byte = 0; byte < 16; byte++) uuid[byte] = 16 * device + byte;
    return SUCCESS;
}

int cuDeviceGetName(char* name, int length, int) {
    snprintf(name, length, "Fake");
    return SUCCESS;
}

int cuDeviceGetAttribute(int* value, int attribute, int device) {
    if (device < 0 || device >= static_cast<int>(driver().contexts.size())) REFUSE(INVALID_DEVICE, "no such GPU");
    constexpr int MULTIPROCESSORS = 16, MAJOR = 75, MINOR = 76, MAX_SHARED = 97;
    if (attribute == MAX_SHARED) return *value = is_turing() ? TURING_SHARED : MOST_SHARED, SUCCESS;
    if (attribute == MULTIPROCESSORS) return *value = 132, SUCCESS;
    if (attribute != MAJOR && attribute != MINOR) REFUSE(INVALID_VALUE, "an attribute unknown here");
    *value = attribute == MAJOR ? capability() / 10 : capability() % 10;
    return SUCCESS;
}

int cuDevicePrimaryCtxRetain(void** context, int device) {
    if (const int code = fake::strike(__func__)) return code;
    if (device < 0 || device >= static_cast<int>(driver().contexts.size())) REFUSE(INVALID_DEVICE, "no such GPU");
    *context = driver().contexts[device].get();
    return SUCCESS;
}

int cuCtxGetCurrent(void** context) {
    *context = current;
    return driver().initialised ? SUCCESS : NOT_INITIALIZED;
}

int cuCtxSetCurrent(void* context) {
    current = static_cast<Context*>(context);
    return driver().initialised ? SUCCESS : NOT_INITIALIZED;
}

// === streams and events ===

int cuStreamCreateWithPriority(void** handle, unsigned, int) {
    ENTER();
    static std::atomic<int> number{0};
    auto stream = std::make_shared<Stream>(context, number++);
    std::thread([stream] { stream->work(); }).detach();
    *handle = driver().streams.add(stream);
    return SUCCESS;
}

int cuCtxGetStreamPriorityRange(int* least, int* greatest) {
    ENTER();
    *least = 0, *greatest = -5;
    return SUCCESS;
}

// Waits for the event's last recording. A later recording has no influence.
int cuStreamWaitEvent(void* of, void* handle, unsigned) {
    ENTER();
    STREAM();
    const auto event = driver().events.find(handle);
    if (!event || event->context != context) REFUSE(INVALID_HANDLE, "no such event");
    if (!event->stream) return SUCCESS;
    stream->add("", [other = event->stream, at = event->at] { return other->wait(at), SUCCESS; });
    return SUCCESS;
}

int cuStreamSynchronize(void* of) {
    ENTER();
    STREAM();
    stream->wait();
    return context->sticky;
}

// Returns immediately. The stream ends after its remaining work.
int cuStreamDestroy_v2(void* of) {
    ENTER();
    STREAM();
    driver().streams.remove(of);
    std::lock_guard guard(stream->lock);
    stream->destroyed = true;
    stream->changed.notify_all();
    return SUCCESS;
}

int cuEventCreate(void** handle, unsigned flags) {
    ENTER();
    constexpr unsigned DISABLE_TIMING = 2;
    auto event = std::make_shared<Event>();
    event->context = context, event->timed = !(flags & DISABLE_TIMING);
    *handle = driver().events.add(event);
    return SUCCESS;
}

int cuEventRecord(void* handle, void* of) {
    ENTER();
    STREAM();
    const auto event = driver().events.find(handle);
    if (!event || event->context != context) REFUSE(INVALID_HANDLE, "no such event");
    event->at = stream->add("", [event] { return event->time = Clock::now(), SUCCESS; });
    event->stream = stream;
    return SUCCESS;
}

int cuEventElapsedTime(float* milliseconds, void* from, void* to) {
    ENTER();
    const auto start = driver().events.find(from), end = driver().events.find(to);
    if (!start || !end || !start->timed || !end->timed) REFUSE(INVALID_HANDLE, "no events that keep the time");
    if (!start->stream || !end->stream) REFUSE(INVALID_HANDLE, "an event that has not been recorded");
    *milliseconds = std::chrono::duration<float, std::milli>(end->time.load() - start->time.load()).count();
    return SUCCESS;
}

int cuEventSynchronize(void* handle) {
    ENTER();
    const auto event = driver().events.find(handle);
    if (!event) REFUSE(INVALID_HANDLE, "no such event");
    if (event->stream) event->stream->wait(event->at);
    return context->sticky;
}

int cuEventDestroy_v2(void* handle) {
    ENTER();
    if (!driver().events.remove(handle)) REFUSE(INVALID_HANDLE, "no such event");
    return SUCCESS;
}

// === memory ===

int cuMemGetInfo_v2(size_t* free, size_t* total) {
    ENTER();
    *total = driver().memory;
    *free = driver().memory - context->used;
    return SUCCESS;
}

int cuMemAlloc_v2(void** address, size_t bytes) {
    ENTER();
    fake::check_turn(__func__);
    if (bytes == 0) REFUSE(INVALID_VALUE, "no bytes");
    if (!fake::reserve(context->device, rounded(bytes))) return OUT_OF_MEMORY;
    const auto memory = std::make_shared<Memory>(context, bytes);
    fake::count("allocations", 1);
    std::lock_guard guard(driver().memory_lock);
    driver().allocations[memory->start] = memory;
    *address = memory->start;
    return SUCCESS;
}

// Waits until the GPU is idle, as the driver does.
int cuMemFree_v2(void* address) {
    ENTER();
    fake::check_turn(__func__);
    driver().wait(context);
    const auto memory = driver().find(driver().allocations, address);
    if (!memory || memory->start != address) REFUSE(INVALID_VALUE, "no allocation begins here");
    if (!memory->intact()) REFUSE(ILLEGAL_ADDRESS, "something has written beyond an allocation");
    memory->context->used -= rounded(memory->bytes);
    fake::count("allocations", -1);
    std::lock_guard guard(driver().memory_lock);
    driver().allocations.erase(memory->start);
    return SUCCESS;
}

// Pinned memory is mapped into all contexts.
static void check_turn_of_all_gpus(const char* call) {
    for (const auto& context : driver().contexts) fake::check_turn(call, context->device);
}

int cuMemHostAlloc(void** address, size_t bytes, unsigned) {
    ENTER();
    check_turn_of_all_gpus(__func__);
    if (bytes == 0) REFUSE(INVALID_VALUE, "no bytes");
    const auto memory = std::make_shared<Memory>(context, bytes);
    fake::count("pinned allocations", 1);
    std::lock_guard guard(driver().memory_lock);
    driver().pinned[memory->start] = memory;
    *address = memory->start;
    return SUCCESS;
}

int cuMemFreeHost(void* address) {
    ENTER();
    check_turn_of_all_gpus(__func__);
    const auto memory = driver().find(driver().pinned, address);
    if (!memory || memory->start != address) REFUSE(INVALID_VALUE, "no pinned memory begins here");
    if (memory->copying > 0) fake::complain("cuMemFreeHost: the GPU still copies from or to this memory");
    fake::count("pinned allocations", -1);
    std::lock_guard guard(driver().memory_lock);
    driver().pinned.erase(memory->start);
    return SUCCESS;
}

// Copies from or to pinned memory with a delay, so that missing synchronisation is noticed.
static void copy_later(Stream& stream, std::shared_ptr<Memory> pinned, void* to, const void* from, size_t bytes) {
    pinned->copying++;
    stream.add("copy", [=] {
        wait_for_bus();
        memcpy(to, from, bytes);
        pinned->copying--;
        return SUCCESS;
    });
}

int cuMemcpyHtoDAsync_v2(void* to, const void* from, size_t bytes, void* of) {
    ENTER();
    STREAM();
    if (bytes == 0) return SUCCESS;
    if (!fake::holds(to, bytes)) REFUSE(INVALID_VALUE, "not within one allocation of this GPU");
    if (auto pinned = driver().find(driver().pinned, from)) {
        if (!pinned->holds(from, bytes)) REFUSE(INVALID_VALUE, "beyond pinned memory");
        copy_later(*stream, pinned, to, from, bytes);
        return SUCCESS;
    }
    // the driver may copy pageable memory immediately, but does not guarantee it
    stream->add("copy", [=] {
        wait_for_bus();
        memcpy(to, from, bytes);
        return SUCCESS;
    });
    return SUCCESS;
}

int cuMemcpyDtoHAsync_v2(void* to, const void* from, size_t bytes, void* of) {
    ENTER();
    STREAM();
    if (bytes == 0) return SUCCESS;
    if (!fake::holds(from, bytes)) REFUSE(INVALID_VALUE, "not within one allocation of this GPU");
    if (auto pinned = driver().find(driver().pinned, to)) {
        if (!pinned->holds(to, bytes)) REFUSE(INVALID_VALUE, "beyond pinned memory");
        copy_later(*stream, pinned, to, from, bytes);
        if (pinned->context != context && getenv("FAKE_CUDA_READ_FLIPS")) {
            stream->wait();
            static_cast<char*>(to)[bytes - 1] ^= 1;
        }
        return SUCCESS;
    }
    stream->wait();
    memcpy(to, from, bytes);
    return context->sticky;
}

int cuMemcpyDtoDAsync_v2(void* to, const void* from, size_t bytes, void* of) {
    ENTER();
    STREAM();
    if (bytes == 0) return SUCCESS;
    if (!fake::holds(to, bytes) || !fake::holds(from, bytes)) REFUSE(INVALID_VALUE, "not within an allocation of this GPU");
    const auto *target = static_cast<char*>(to), *source = static_cast<const char*>(from);
    if (target < source + bytes && source < target + bytes) REFUSE(INVALID_VALUE, "the copy overlaps itself");
    stream->add("copy", [=] {
        memcpy(to, from, bytes);
        return SUCCESS;
    });
    return SUCCESS;
}

// === kernels ===

int cuModuleLoadData(void** handle, const void* image) {
    ENTER();
    fake::check_turn(__func__);
    if (!image) REFUSE(INVALID_VALUE, "no image");
    // PTX begins with a comment. The drivers of CUDA 12 read versions below 9.
    const auto* text = static_cast<const char*>(image);
    const bool too_new = text[0] == '/' && variable("FAKE_CUDA_VERSION", 13000) < 13000 && !strstr(text, "\n.version 8.");
    if (too_new) REFUSE(UNSUPPORTED_PTX_VERSION, "PTX of a later CUDA");
    *handle = driver().modules.add(std::make_shared<Module>(Module{context}));
    return SUCCESS;
}

int cuModuleUnload(void* handle) {
    ENTER();
    fake::check_turn(__func__);
    const auto module = driver().modules.remove(handle);
    if (!module) REFUSE(INVALID_HANDLE, "no such module");
    std::vector<const void*> own;
    driver().functions.each([&](auto& function) { if (function->module == module) own.push_back(function.get()); });
    for (const void* function : own) driver().functions.remove(function);
    return SUCCESS;
}

int cuModuleGetFunction(void** handle, void* of, const char* name) {
    ENTER();
    const auto module = driver().modules.find(of);
    if (!module || module->context != context) REFUSE(INVALID_HANDLE, "no such module");
    struct Entry {
        const char* name;
        size_t bytes;
    };
#define ENTRY(name, Args, function) Entry{#name, sizeof(Args)},
    const auto entries = is_turing() ? std::vector{TURING_KERNELS(ENTRY)} : std::vector{KERNELS(ENTRY) INT8_KERNELS(ENTRY)};
    for (const auto& entry : entries) {
        if (strcmp(entry.name, name) != 0) continue;
        auto function = std::make_shared<Function>();
        function->name = name, function->bytes = entry.bytes, function->module = module;
        *handle = driver().functions.add(function);
        return SUCCESS;
    }
    return NOT_FOUND;
}

int cuFuncSetAttribute(void* handle, int attribute, int value) {
    ENTER();
    constexpr int MAX_DYNAMIC_SHARED = 8;
    const auto function = driver().functions.find(handle);
    if (!function) REFUSE(INVALID_HANDLE, "no such function");
    if (attribute != MAX_DYNAMIC_SHARED) REFUSE(INVALID_VALUE, "an attribute unknown here");
    const int most_shared = is_turing() ? TURING_SHARED : MOST_SHARED;
    if (value < 0 || value > most_shared) REFUSE(INVALID_VALUE, "more shared memory than there is");
    function->most_shared = value;
    return SUCCESS;
}

int cuLaunchKernel(void* handle, unsigned grid_x, unsigned grid_y, unsigned grid_z, unsigned block_x, unsigned block_y,
                   unsigned block_z, unsigned shared, void* of, void** parameters, void** extra) {
    ENTER();
    STREAM();
    if (launch_check) std::exchange(launch_check, nullptr)();
    const auto function = driver().functions.find(handle);
    if (!function || function->module->context != context) REFUSE(INVALID_HANDLE, "no such function");
    if (!parameters || extra) REFUSE(INVALID_VALUE, "no parameters");
    const bool grid = grid_x > 0 && grid_x <= 0x7fffffff && grid_y > 0 && grid_y <= 0xffff && grid_z == 1;
    // the kernels use one-dimensional blocks of whole warps
    const bool block = block_x > 0 && block_x <= 1024 && block_x % WARP == 0 && block_y == 1 && block_z == 1;
    if (!grid || !block) REFUSE(INVALID_VALUE, function->name + ": a grid or a block that cannot be");
    if (shared > function->most_shared) REFUSE(INVALID_VALUE, function->name + ": more shared memory than it may have");
    std::vector<uint64_t> arguments(function->bytes / sizeof(uint64_t));
    memcpy(arguments.data(), parameters[0], function->bytes);
    if (driver().faults.strike(function->name.c_str(), false)) return SUCCESS;
    static const char* idle = getenv("FAKE_CUDA_IDLE");
    if (idle && context == driver().contexts.back().get() && function->name.rfind(idle, 0) == 0) return SUCCESS;
    const int fault = driver().faults.strike(__func__, true);
    stream->add(function->name, [=, arguments = std::move(arguments)] {
        const unsigned shape[5] = {grid_x, grid_y, block_x, shared, static_cast<unsigned>(arguments.size())};
        const auto launch = [&](const uint64_t* words) { return assay_host_launch(function->name.c_str(), words, shape); };
        return fault ? fault : int8_faults::run(function->name, arguments, launch);
    });
    return SUCCESS;
}

}  // extern "C"
