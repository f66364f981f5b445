// A fake libnccl.so.2 for machines without a GPU. All ranks are in one process. Calls do not block. A communicator is
// in progress until all ranks have joined, and from its first operation until the peers of that operation have begun
// one too; using it then is an error. As with NCCL, the operation is enqueued in the stream only at the end of that
// time. A program that continues earlier gets the wrong order.
//
// Communicators of different replicas that have unfinished operations on one GPU can deadlock in NCCL. That is added to
// the report: "two communicators have unfinished work on GPU N". So is a rank that launches a kernel after an
// operation that a peer has not enqueued: "rank N launches past an operation".
//
// A communicator takes as much memory of its GPU as in NCCL, and an abort while it connects leaks some.
//
// Environment variables for tests:
//   FAKE_NCCL_FORMING      milliseconds to form a communicator after all ranks have joined (0)
//   FAKE_NCCL_HANG         if 1, every operation is enqueued without an error and then hangs on the GPU until its
//                          communicator is aborted, from the first transfer on
//   FAKE_NCCL_ABORTING     milliseconds for which a communicator goes on working within ncclCommAbort (0)
//   FAKE_NCCL_ABORT_HANGS  if 1, ncclCommAbort never returns
//   FAKE_NCCL_INIT_ERROR   an error code, such as 2, with which forming every communicator fails, for ever.
//                          ncclGetLastError then says "the fake cannot connect its ranks"
//   FAKE_NCCL_BROKEN_NVLS  if 1, forming fails with error 1 unless NCCL_NVLS_ENABLE is 0. ncclGetLastError then says
//                          "the fake cannot bind NVLS memory"
//   FAKE_NCCL_LOG          a file with a line for each id and communicator: "id", "init", "destroy" or "abort", and
//                          "blocks N" for each communicator with a limit of blocks. Each rank has its own communicator
//
// Besides functions, a fault can name "version", whose code is reported as the version, and "join", which keeps a rank
// from reaching the others.
#include "fake.h"

#include <algorithm>
#include <atomic>
#include <chrono>
#include <climits>
#include <condition_variable>
#include <cstdint>
#include <cstdlib>
#include <cstring>
#include <deque>
#include <fstream>
#include <set>
#include <thread>
#include <vector>

extern "C" int cuCtxGetCurrent(void** context);
extern "C" int cuCtxSetCurrent(void* context);

namespace {

// nccl.h: ncclResult_t, ncclDataType_t, ncclUniqueId, and the first fields of ncclConfig_t
enum Result {
    SUCCESS = 0, UNHANDLED_CUDA_ERROR = 1, INTERNAL_ERROR = 3, INVALID_ARGUMENT = 4, INVALID_USAGE = 5, REMOTE_ERROR = 6,
    IN_PROGRESS = 7
};
enum Type { FLOAT16 = 6, FLOAT32 = 7, BFLOAT16 = 9 };
struct Id {
    char bytes[128];
};
struct Config {
    size_t size;
    unsigned magic, version;
    int blocking, cluster_size, min_blocks, max_blocks;
};

constexpr auto CONNECTING = std::chrono::milliseconds(2);
constexpr auto LINK = std::chrono::microseconds(300);  // delay of data from another rank
constexpr ptrdiff_t LEAKED_BYTES = 280 << 20;
using Clock = std::chrono::steady_clock;

// Data from one rank to another, with the name of the operation, which must be the same on both.
struct Message {
    std::string operation;
    std::vector<char> bytes;
};

// The ranks with the same id.
struct World {
    explicit World(int size) : size(size) {}
    const int size;
    std::mutex lock;
    std::condition_variable changed;
    std::set<int> here, connecting;  // ranks that have joined, and that have begun an operation
    Clock::time_point last;  // the time at which the last rank joined
    std::map<std::pair<int, int>, std::deque<Message>> sent;  // by sender and receiver
    std::map<std::pair<int, int>, size_t> issued;  // the number of operations, by rank and peer
};

struct Comm {
    std::shared_ptr<World> world;
    int rank, device;
    std::atomic<int> state{IN_PROGRESS}, waiting{0};  // waiting: number of operations in the stream
    std::atomic<bool> aborted{false}, connected{false}, finalized{false}, reported{false};
};

// A part of an operation, or a whole one.
struct Part {
    enum { SEND, RECEIVE, GATHER } what;
    const char* from;
    char* to;
    size_t count;
    int type, peer;
    std::shared_ptr<Comm> comm;
    void* stream;
};

auto& comms() { static auto& live = *new fake::Handles<Comm>("communicators"); return live; }
std::mutex worlds_lock;
std::map<std::string, std::shared_ptr<World>> worlds;
std::atomic<const char*> last_error{""};
thread_local int groups = 0;
thread_local std::vector<Part> queued;

int refuse(const char* function, int code, const std::string& why) {
    fake::complain(std::string(function) + ": error " + std::to_string(code) + ": " + why);
    return code;
}
#define REFUSE(code, why) return refuse(__func__, code, why)

int variable(const char* name, int unset = 0) {
    const char* text = getenv(name);
    return text ? atoi(text) : unset;
}

std::chrono::milliseconds forming() { return std::chrono::milliseconds(variable("FAKE_NCCL_FORMING")); }

// Returns the error with which forming fails on this machine, or 0.
int lasting_error() {
    if (variable("FAKE_NCCL_BROKEN_NVLS") && variable("NCCL_NVLS_ENABLE", 2)) {
        last_error = "the fake cannot bind\nNVLS memory";  // NCCL's texts can have several lines
        return UNHANDLED_CUDA_ERROR;
    }
    const int code = variable("FAKE_NCCL_INIT_ERROR");
    if (code) last_error = "the fake cannot connect its ranks";
    return code;
}

void log(const std::string& event) {
    static const char* path = getenv("FAKE_NCCL_LOG");
    if (path) std::ofstream(path, std::ios::app) << event + "\n";
}

// Returns what the host code of NCCL 2.30.3 allocates on each of these H100s.
ptrdiff_t buffer_bytes(int ranks) {
    if (ranks == 1) return 0;  // the buffers are those for peers
    return ptrdiff_t{ranks == 2 ? 1124 : ranks <= 4 ? 2132 : 3668} << 20;
}

size_t size_of(int type) { return type == FLOAT32 ? 4 : 2; }

void send(Comm& comm, int peer, Message message) {
    std::lock_guard guard(comm.world->lock);
    comm.world->sent[{comm.rank, peer}].push_back(std::move(message));
    comm.world->changed.notify_all();
}

// Returns the data from a rank; empty if the communicator is aborted or the ranks' operations differ.
std::vector<char> receive(Comm& comm, int peer, const std::string& operation, size_t bytes) {
    auto& world = *comm.world;
    std::unique_lock guard(world.lock);
    auto& messages = world.sent[{peer, comm.rank}];
    world.changed.wait(guard, [&] { return comm.aborted || !messages.empty(); });
    if (comm.aborted) return {};
    auto message = std::move(messages.front());
    messages.pop_front();
    if (message.operation == operation && message.bytes.size() == bytes) return message.bytes;
    fake::complain("rank " + std::to_string(peer) + " does a " + message.operation + " of " +
                   std::to_string(message.bytes.size()) + " bytes, rank " + std::to_string(comm.rank) + " a " + operation +
                   " of " + std::to_string(bytes));
    comm.state = REMOTE_ERROR;
    return {};
}

// Returns the data of all ranks in order; empty on errors.
std::vector<std::vector<char>> gather(Comm& comm, const Part& part, const std::string& operation) {
    const size_t bytes = part.count * size_of(part.type);
    std::vector<std::vector<char>> all(comm.world->size);
    all[comm.rank].assign(part.from, part.from + bytes);
    for (int peer = 0; peer < comm.world->size; peer++)
        if (peer != comm.rank) send(comm, peer, {operation, all[comm.rank]});
    for (int peer = 0; peer < comm.world->size; peer++) {
        if (peer == comm.rank) continue;
        all[peer] = receive(comm, peer, operation, bytes);
        if (all[peer].size() != bytes) return {};
    }
    return all;
}

void run(Comm& comm, const Part& part) {
    const size_t bytes = part.count * size_of(part.type);
    if (part.what == Part::RECEIVE) {
        const auto got = receive(comm, part.peer, "send", bytes);
        memcpy(part.to, got.data(), got.size());
        return;
    }
    const auto all = gather(comm, part, "all-gather");
    for (size_t rank = 0; rank < all.size(); rank++) memcpy(part.to + rank * bytes, all[rank].data(), bytes);
}

// Runs an operation in the stream. All data is sent before any is received.
int run(const std::vector<Part>& parts) {
    Comm& comm = *parts.front().comm;
    std::this_thread::sleep_for(LINK);
    if (variable("FAKE_NCCL_HANG")) {
        std::unique_lock guard(comm.world->lock);
        comm.world->changed.wait(guard, [&] { return comm.aborted.load(); });
    }
    for (const Part& part : parts) {
        const size_t bytes = part.count * size_of(part.type);
        if (part.what == Part::SEND) send(comm, part.peer, {"send", {part.from, part.from + bytes}});
    }
    for (const Part& part : parts)
        if (part.what != Part::SEND) run(comm, part);
    comm.waiting--;
    return 0;
}

// Returns true if all ranks that an operation needs have begun one.
bool peers_are_connecting(const World& world, const std::vector<Part>& parts) {
    return std::all_of(parts.begin(), parts.end(), [&](const Part& part) {
        const bool all = static_cast<int>(world.connecting.size()) == world.size;
        return part.what == Part::GATHER ? all : world.connecting.count(part.peer) > 0;
    });
}

bool have_work(int device) {
    bool found = false;
    comms().each([&](auto& comm) { found |= comm->device == device && comm->waiting > 0; });
    return found;
}

// Complains, once for a communicator, if one of other ranks has unfinished operations on its GPU.
void check_alone(Comm& comm) {
    bool beside = false;
    comms().each([&](auto& other) {
        beside |= other->world != comm.world && other->device == comm.device && other->waiting > 0;
    });
    if (beside && !comm.reported.exchange(true)) {
        fake::complain("two communicators have unfinished work on GPU " + std::to_string(comm.device));
    }
}

// Counts an operation, and complains if this thread launches a kernel before all of its peers have issued it too.
void expect_peers(const std::shared_ptr<Comm>& comm, const std::vector<Part>& parts) {
    std::map<int, size_t> expected;
    std::lock_guard guard(comm->world->lock);
    for (int peer = 0; peer < comm->world->size; peer++) {
        const auto has_peer = [&](const Part& part) { return part.what == Part::GATHER || part.peer == peer; };
        if (std::any_of(parts.begin(), parts.end(), has_peer)) expected[peer] = ++comm->world->issued[{comm->rank, peer}];
    }
    fake::before_next_launch([comm, expected] {
        std::lock_guard guard(comm->world->lock);
        for (const auto& [peer, count] : expected) {
            if (comm->aborted || comm->world->issued[{peer, comm->rank}] >= count) continue;
            fake::complain("rank " + std::to_string(comm->rank) + " launches past an operation that rank " +
                           std::to_string(peer) + " has not enqueued");
        }
    });
}

// Enqueues an operation in the stream. For the first one, another thread establishes the connections before that.
int issue(std::vector<Part> parts) {
    const auto comm = parts.front().comm;
    void* stream = parts.front().stream;
    comm->waiting++;
    check_alone(*comm);
    expect_peers(comm, parts);
    auto work = [parts] { return run(parts); };
    if (comm->connected) return fake::enqueue(stream, "ranks", work) == 0 ? SUCCESS : INTERNAL_ERROR;
    comm->connected = true;
    comm->state = IN_PROGRESS;
    void* context = nullptr;
    cuCtxGetCurrent(&context);
    std::thread([=] {
        std::this_thread::sleep_for(CONNECTING);
        cuCtxSetCurrent(context);
        World& world = *comm->world;
        std::unique_lock guard(world.lock);
        world.connecting.insert(comm->rank);
        world.changed.notify_all();
        world.changed.wait(guard, [&] { return comm->aborted || peers_are_connecting(world, parts); });
        const bool done = !comm->aborted && fake::enqueue(stream, "ranks", work) == 0;
        comm->state = done ? SUCCESS : INTERNAL_ERROR;
    }).detach();
    return IN_PROGRESS;
}

// Returns the communicator of a call, if it can be used now.
int usable(const char* function, const void* handle, std::shared_ptr<Comm>& comm) {
    if (const int code = fake::strike(function)) return code;
    comm = comms().find(handle);
    if (!comm) return refuse(function, INVALID_ARGUMENT, "no such communicator");
    if (comm->state == IN_PROGRESS) return refuse(function, INVALID_USAGE, "the last call is still in progress");
    if (comm->finalized) return refuse(function, INVALID_USAGE, "the communicator is finalized");
    return comm->state;
}

int queue(const char* function, const void* handle, Part part) {
    if (const int code = usable(function, handle, part.comm)) return code;
    Comm& comm = *part.comm;
    const size_t bytes = part.count * size_of(part.type);
    if (part.type != FLOAT16 && part.type != FLOAT32 && part.type != BFLOAT16) return refuse(function, INVALID_ARGUMENT, "type");
    if (fake::device() != comm.device) return refuse(function, INVALID_USAGE, "another GPU is current");
    if (part.peer < 0 || part.peer >= comm.world->size) return refuse(function, INVALID_ARGUMENT, "no such rank");
    const size_t written = part.what == Part::GATHER ? bytes * comm.world->size : bytes;
    if ((part.from && !fake::holds(part.from, bytes)) || (part.to && !fake::holds(part.to, written))) {
        return refuse(function, INVALID_ARGUMENT, "not within one allocation of this GPU");
    }
    if (groups == 0) return issue({part});
    queued.push_back(part);
    return SUCCESS;
}

}  // namespace

extern "C" {

int ncclGetVersion(int* version) {
    if (const int code = fake::strike(__func__)) return code;
    const int other = fake::strike("version");
    *version = other ? other : fake::is_old_copy(&last_error) ? 22105 : 22800;
    return SUCCESS;
}

const char* ncclGetErrorString(int code) { return code == IN_PROGRESS ? "in progress" : "an error of the fake NCCL"; }

const char* ncclGetLastError(void*) { return last_error; }

int ncclGetUniqueId(Id* id) {
    static std::atomic<uint64_t> next{1};
    log("id");
    memset(id, 0, sizeof *id);
    snprintf(id->bytes, sizeof id->bytes, "fake %llu", static_cast<unsigned long long>(next++));
    id->bytes[127] = static_cast<char>(0xfe);  // checks that the program transfers the whole id
    return SUCCESS;
}

int ncclCommInitRankConfig(void** handle, int size, Id id, int rank, const Config* config) {
    if (const int code = fake::strike(__func__)) return code;
    if (fake::device() < 0) REFUSE(INVALID_USAGE, "the thread has no context");
    if (config->magic != 0xcafebeef || config->blocking != 0) REFUSE(INVALID_ARGUMENT, "a configuration unknown here");
    if (config->max_blocks != INT_MIN && config->max_blocks <= 0) REFUSE(INVALID_ARGUMENT, "a limit of blocks");
    if (rank < 0 || rank >= size || id.bytes[127] != static_cast<char>(0xfe)) REFUSE(INVALID_ARGUMENT, "a rank or an id");
    std::unique_lock guard(worlds_lock);
    auto& world = worlds[id.bytes];
    if (!world) world = std::make_shared<World>(size);
    if (world->size != size || world->here.count(rank)) REFUSE(INVALID_USAGE, "ranks do not agree");
    if (!fake::reserve(fake::device(), buffer_bytes(size))) return last_error = "out of memory", UNHANDLED_CUDA_ERROR;
    auto comm = std::make_shared<Comm>();
    comm->world = world, comm->rank = rank, comm->device = fake::device();
    *handle = comms().add(comm);
    fake::watch_communicators(have_work);
    log("init");
    if (config->max_blocks != INT_MIN) log("blocks " + std::to_string(config->max_blocks));
    if (const int code = lasting_error()) return comm->state = code, IN_PROGRESS;
    if (fake::strike("join")) return IN_PROGRESS;
    std::lock_guard meeting(world->lock);
    world->here.insert(rank);
    world->last = Clock::now();
    return IN_PROGRESS;
}

int ncclCommGetAsyncError(void* handle, int* state) {
    const auto comm = comms().find(handle);
    if (!comm) REFUSE(INVALID_ARGUMENT, "no such communicator");
    if (const int code = fake::strike(__func__)) comm->state = code;
    {
        std::lock_guard guard(comm->world->lock);
        const bool all = static_cast<int>(comm->world->here.size()) == comm->world->size;
        const bool formed = all && Clock::now() >= comm->world->last + forming();
        if (comm->state == IN_PROGRESS && !comm->connected && formed) comm->state = SUCCESS;
    }
    *state = comm->finalized && comm->waiting > 0 ? IN_PROGRESS : comm->state.load();
    return SUCCESS;
}

int ncclCommFinalize(void* handle) {
    std::shared_ptr<Comm> comm;
    if (const int code = usable(__func__, handle, comm)) return code;
    comm->finalized = true;
    return comm->waiting > 0 ? IN_PROGRESS : SUCCESS;
}

int ncclCommDestroy(void* handle) {
    const auto comm = comms().remove(handle);
    if (!comm) REFUSE(INVALID_ARGUMENT, "no such communicator");
    if (!comm->finalized || comm->waiting > 0) REFUSE(INVALID_USAGE, "destroyed before it was finalized");
    log("destroy");
    fake::reserve(comm->device, -buffer_bytes(comm->world->size));
    return SUCCESS;
}

// Ends all operations of the communicator, current and future ones. The contents of their buffers are undefined.
int ncclCommAbort(void* handle) {
    while (variable("FAKE_NCCL_ABORT_HANGS")) std::this_thread::sleep_for(std::chrono::seconds(1));
    std::this_thread::sleep_for(std::chrono::milliseconds(variable("FAKE_NCCL_ABORTING")));
    const auto comm = comms().remove(handle);
    if (!comm) REFUSE(INVALID_ARGUMENT, "no such communicator");
    log("abort");
    fake::reserve(comm->device, (comm->state == IN_PROGRESS ? LEAKED_BYTES : 0) - buffer_bytes(comm->world->size));
    if (comm->waiting == 0) check_alone(*comm);  // it frees memory
    std::lock_guard guard(comm->world->lock);
    comm->aborted = true;
    comm->world->changed.notify_all();
    return SUCCESS;
}

int ncclGroupStart() {
    groups++;
    return SUCCESS;
}

int ncclGroupEnd() {
    if (groups == 0) REFUSE(INVALID_USAGE, "no group has been started");
    if (--groups > 0 || queued.empty()) return SUCCESS;
    if (const int code = fake::strike(__func__)) return queued.clear(), code;
    std::vector<Part> parts;
    parts.swap(queued);
    for (const Part& part : parts)
        if (part.comm != parts.front().comm || part.stream != parts.front().stream) REFUSE(INVALID_USAGE, "mixed group");
    return issue(std::move(parts));
}

int ncclSend(const void* from, size_t count, int type, int peer, void* comm, void* stream) {
    return queue(__func__, comm, {Part::SEND, static_cast<const char*>(from), nullptr, count, type, peer, nullptr, stream});
}

int ncclRecv(void* to, size_t count, int type, int peer, void* comm, void* stream) {
    return queue(__func__, comm, {Part::RECEIVE, nullptr, static_cast<char*>(to), count, type, peer, nullptr, stream});
}

int ncclAllGather(const void* from, void* to, size_t count, int type, void* comm, void* stream) {
    const auto *source = static_cast<const char*>(from);
    return queue(__func__, comm, {Part::GATHER, source, static_cast<char*>(to), count, type, 0, nullptr, stream});
}

}  // extern "C"
