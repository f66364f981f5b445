// Loads, stores and asynchronous copies. The host and the GPU are both little-endian.
#include "transfers.h"

namespace ptx {
namespace {

constexpr size_t MAX_VECTOR_ELEMENTS = 4;
constexpr size_t COPY_BYTES = 16;

uint8_t* local_bytes(Thread& thread, u64 address, size_t size) {
    if (address > thread.local_memory.size() - size) throw Violation("address outside of local memory");
    return &thread.local_memory[address];
}

const uint8_t* readable_bytes(const Execution& execution, BlockMemory& memory, int lane, u64 address, size_t size) {
    const Instruction& instruction = execution.instruction;
    if (instruction.has(SHARED)) return memory.shared.read(memory.accessor(execution.warp, lane), address, size);
    if (instruction.has(LOCAL)) return local_bytes(execution.warp.threads[lane], address, size);
    if (!instruction.has(PARAM)) return memory.global.read(memory.launch_thread(execution.warp, lane), address, size);

    if (address > execution.kernel.argument_bytes - size) throw Violation("address outside of the parameters");
    return memory.arguments + address;
}

uint8_t* writable_bytes(const Execution& execution, BlockMemory& memory, int lane, u64 address, size_t size) {
    const Instruction& instruction = execution.instruction;
    if (instruction.has(SHARED)) return memory.shared.write(memory.accessor(execution.warp, lane), address, size);
    if (instruction.has(LOCAL)) return local_bytes(execution.warp.threads[lane], address, size);
    if (instruction.has(PARAM)) unknown_form();
    return memory.global.write(memory.launch_thread(execution.warp, lane), address, size);
}

template <class Number>
Number read_as(const uint8_t* bytes) {
    Number number;
    memcpy(&number, bytes, sizeof number);
    return number;
}

u64 read_number(Type type, const uint8_t* bytes) {
    if (type.bits == 64) return read_as<u64>(bytes);
    return type.extend(type.bits == 32 ? read_as<u32>(bytes) : read_as<u16>(bytes));
}

void start_copies(const Execution& execution, BlockMemory& memory) {
    const Instruction& instruction = execution.instruction;
    if (instruction.operands.size() != 4 || execution.source(2)[0] != COPY_BYTES || instruction.address_offset) {
        unknown_form();
    }

    const Lanes& to = execution.source(0);
    const Lanes& from = execution.source(1);
    const Lanes& sizes = execution.source(3);
    execution.for_each_thread([&](int lane) {
        const u32 size = sizes[lane];
        if (size > COPY_BYTES || from[lane] % COPY_BYTES) throw Violation("cp.async has a wrong size or alignment");

        const u32 reader = memory.launch_thread(execution.warp, lane);
        const uint8_t* source = size ? memory.global.read(reader, from[lane], COPY_BYTES) : nullptr;
        memory.shared.start_copy(memory.accessor(execution.warp, lane), to[lane], COPY_BYTES);

        Thread& thread = execution.warp.threads[lane];
        thread.copies.push_back({static_cast<u32>(to[lane]), source, size, thread.committed_groups});
    });
}

// The bytes of a copy arrive at the last moment that PTX allows: at the wait for its group.
void finish_copies(const Execution& execution, BlockMemory& memory) {
    const u64 pending_groups = execution.source(0)[0];
    execution.for_each_thread([&](int lane) {
        Thread& thread = execution.warp.threads[lane];
        while (!thread.copies.empty() && thread.copies.front().group + pending_groups < thread.committed_groups) {
            const PendingCopy& copy = thread.copies.front();
            uint8_t* to = memory.shared.finish_copy(memory.accessor(execution.warp, lane), copy.to, COPY_BYTES);
            std::fill_n(to, COPY_BYTES, 0);
            std::copy_n(copy.from, copy.source_bytes, to);
            thread.copies.pop_front();
        }
    });
}

}  // namespace

void load(const Execution& execution, BlockMemory& memory) {
    const Instruction& instruction = execution.instruction;
    const Type type = instruction.types[0];
    const size_t size = type.bits / 8;
    const size_t count = instruction.operands[0].size();
    const Lanes& addresses = execution.source(1);
    Lanes* elements[MAX_VECTOR_ELEMENTS];
    for (size_t i = 0; i < count; i++) elements[i] = &execution.destination(i);

    execution.for_each_thread([&](int lane) {
        const u64 address = addresses[lane] + instruction.address_offset;
        const uint8_t* bytes = readable_bytes(execution, memory, lane, address, count * size);
        for (size_t i = 0; i < count; i++) (*elements[i])[lane] = read_number(type, bytes + i * size);
    });
}

void store(const Execution& execution, BlockMemory& memory) {
    const Instruction& instruction = execution.instruction;
    const size_t size = instruction.types[0].bits / 8;
    const size_t count = instruction.operands[1].size();
    const Lanes& addresses = execution.source(0);
    const Lanes* elements[MAX_VECTOR_ELEMENTS];
    for (size_t i = 0; i < count; i++) elements[i] = &execution.source(1, i);

    execution.for_each_thread([&](int lane) {
        const u64 address = addresses[lane] + instruction.address_offset;
        uint8_t* bytes = writable_bytes(execution, memory, lane, address, count * size);
        for (size_t i = 0; i < count; i++) memcpy(bytes + i * size, &(*elements[i])[lane], size);
    });
}

void copy_async(const Execution& execution, BlockMemory& memory) {
    if (execution.instruction.has(COMMIT_GROUP)) {
        for_each_lane(execution.lanes, [&](int lane) { execution.warp.threads[lane].committed_groups++; });
    } else if (execution.instruction.has(WAIT_GROUP)) {
        finish_copies(execution, memory);
    } else {
        start_copies(execution, memory);
    }
}

}  // namespace ptx
