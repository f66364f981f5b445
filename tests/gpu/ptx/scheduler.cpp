// The order of execution: one block after another, and in a block one warp after another up to the next barrier.
//
// The lanes of a warp may diverge. Those at the earliest instruction run first, so that they catch up with the others.
#include "scheduler.h"

#include <climits>

#include "arithmetic.h"
#include "cross_lane.h"
#include "transfers.h"

namespace ptx {
namespace {

// Lanes of a warp that are at the same instruction.
struct LaneGroup {
    LaneMask lanes = 0;
    int next_instruction = INT_MAX;
    int rejoin_instruction = INT_MAX;  // the earliest one of the other lanes that can run
};

// The reason why a group stops running.
enum class Stop { NONE, REGROUP, BARRIER };

LaneGroup earliest_group(const Warp& warp) {
    const LaneMask runnable = warp.live & ~warp.waiting;
    if (!runnable) throw Violation("divergence: the lanes of a warp wait at different instructions");

    LaneGroup group;
    for_each_lane(runnable, [&](int lane) {
        group.next_instruction = std::min(group.next_instruction, warp.threads[lane].next_instruction);
    });
    for_each_lane(warp.live, [&](int lane) {
        const int next = warp.threads[lane].next_instruction;
        if (next == group.next_instruction) {
            group.lanes |= 1u << lane;
        } else if (runnable >> lane & 1) {
            group.rejoin_instruction = std::min(group.rejoin_instruction, next);
        }
    });
    return group;
}

// Returns the lanes whose guard lets them execute the instruction.
LaneMask guarded_lanes(const Execution& execution) {
    const Instruction& instruction = execution.instruction;
    if (instruction.guard.empty()) return execution.lanes;

    const Lanes& guard = execution.read(instruction.guard[0]);
    LaneMask is_true = 0;
    for (int lane = 0; lane < WARP_LANES; lane++) is_true |= (guard[lane] & 1) << lane;
    return execution.lanes & (instruction.is_guard_negated ? ~is_true : is_true);
}

bool needs_whole_warp(Opcode opcode) {
    return opcode == Opcode::BAR || opcode == Opcode::SHFL || opcode == Opcode::LDMATRIX || opcode == Opcode::MMA;
}

void move_lanes(Warp& warp, LaneMask lanes, int instruction) {
    for_each_lane(lanes, [&](int lane) { warp.threads[lane].next_instruction = instruction; });
}

class Scheduler {
  public:
    Scheduler(const Kernel& kernel, const LaunchShape& shape, const uint8_t* arguments)
        : kernel_(kernel), shape_(shape), warps_(shape.threads / WARP_LANES), executed_(kernel.instructions.size()) {
        memory_.arguments = arguments;
    }

    std::vector<bool> run() {
        for (unsigned block = 0; block < shape_.grid_x * shape_.grid_y; block++) {
            try {
                start_block(block);
                while (run_to_barrier()) memory_.clock++;
            } catch (const Violation& violation) {
                const std::string place = "line " + std::to_string(line_) + ": block " + std::to_string(block);
                throw Violation(place + ": " + violation.what());
            }
        }
        return executed_;
    }

  private:
    void start_block(unsigned block) {
        memory_.shared.reset(shape_.shared_bytes);
        memory_.first_thread = block * shape_.threads;

        for (size_t index = 0; index < warps_.size(); index++) {
            Warp& warp = warps_[index];
            warp.first_thread = index * WARP_LANES;
            warp.live = ALL_LANES;
            move_lanes(warp, ALL_LANES, 0);
            for (Thread& thread : warp.threads) thread.copies.clear();

            warp.registers.resize(kernel_.registers);
            warp.written.assign(kernel_.registers, 0);
            std::fill_n(warp.written.begin(), SPECIAL_REGISTERS, ALL_LANES);
            for (int lane = 0; lane < WARP_LANES; lane++) warp.registers[THREAD_X][lane] = warp.first_thread + lane;
            warp.registers[THREADS_X].fill(shape_.threads);
            warp.registers[BLOCK_X].fill(block % shape_.grid_x);
            warp.registers[BLOCK_Y].fill(block / shape_.grid_x);
        }
    }

    // Runs each warp to its next barrier. Returns false if all have ended instead.
    bool run_to_barrier() {
        int barrier_line = 0;
        for (Warp& warp : warps_) {
            Stop stop = Stop::NONE;
            while (warp.live && stop != Stop::BARRIER) stop = run_group(warp);
            if (stop != Stop::BARRIER) continue;

            if (barrier_line && barrier_line != line_) throw Violation("divergence: warps wait at different barriers");
            barrier_line = line_;
        }
        return barrier_line != 0;
    }

    // Runs the earliest lanes of a warp until they stop, diverge or reach other lanes.
    Stop run_group(Warp& warp) {
        LaneGroup group = earliest_group(warp);
        Stop stop = Stop::NONE;
        while (stop == Stop::NONE && group.next_instruction < group.rejoin_instruction) stop = step(warp, group);

        move_lanes(warp, group.lanes, group.next_instruction);
        return stop;
    }

    Stop step(Warp& warp, LaneGroup& group) {
        const int index = group.next_instruction++;
        const Instruction& instruction = kernel_.instructions.at(index);
        line_ = instruction.line;
        for_each_lane(warp.waiting, [&](int lane) {
            if (warp.threads[lane].next_instruction == index) group.lanes |= 1u << lane;
        });

        Execution execution{kernel_, instruction, warp, group.lanes};
        execution.lanes = guarded_lanes(execution);
        if (!execution.lanes) return Stop::NONE;

        if (needs_whole_warp(instruction.opcode)) {
            if (execution.lanes != warp.live) {
                warp.waiting |= group.lanes;
                group.next_instruction = index;
                return Stop::REGROUP;
            }
            if (instruction.has(ALIGNED) && warp.live != ALL_LANES) throw Violation("divergence: a lane has ended");
            warp.waiting = 0;
        }

        executed_[index] = true;
        return execute(execution, group);
    }

    Stop execute(const Execution& execution, LaneGroup& group) {
        switch (execution.instruction.opcode) {
        case Opcode::BRA: return branch(execution, group);
        case Opcode::RET: execution.warp.live &= ~execution.lanes; return Stop::REGROUP;
        case Opcode::BAR: return barrier(execution);
        case Opcode::LD: load(execution, memory_); break;
        case Opcode::ST: store(execution, memory_); break;
        case Opcode::CP: copy_async(execution, memory_); break;
        case Opcode::SHFL: shuffle(execution); break;
        case Opcode::LDMATRIX: load_matrices(execution, memory_); break;
        case Opcode::MMA: multiply_matrices(execution); break;
        default: compute(execution);
        }
        return Stop::NONE;
    }

    static Stop branch(const Execution& execution, LaneGroup& group) {
        if (execution.lanes == group.lanes) {
            group.next_instruction = execution.instruction.target;
            return Stop::NONE;
        }
        move_lanes(execution.warp, execution.lanes, execution.instruction.target);
        group.lanes &= ~execution.lanes;
        return Stop::REGROUP;
    }

    static Stop barrier(const Execution& execution) {
        if (!execution.instruction.has(WARP)) return Stop::BARRIER;
        execution.warp.clock++;
        return Stop::NONE;
    }

    const Kernel& kernel_;
    const LaunchShape shape_;
    BlockMemory memory_;
    std::vector<Warp> warps_;
    std::vector<bool> executed_;
    int line_ = 0;  // of the current instruction
};

}  // namespace

std::vector<bool> run_launch(const Kernel& kernel, const LaunchShape& shape, const uint8_t* arguments) {
    return Scheduler(kernel, shape, arguments).run();
}

}  // namespace ptx
