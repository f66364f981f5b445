// The interface between the fakes of cuBLASLt and NCCL and the fake driver, which has the streams and the memory.
#pragma once

#include <cstddef>
#include <functional>
#include <memory>
#include <mutex>
#include <map>
#include <string>

namespace fake {

// Returns 0, or an error code. The GPU then returns that error for all further calls.
using Work = std::function<int()>;

// Enqueues work in a stream. Returns an error if it is not a stream of the current context. `name` is for the timeline.
int enqueue(void* stream, const std::string& name, Work work);

// Returns true if these bytes are within one allocation on the current context's GPU.
bool holds(const void* address, size_t bytes);

// Takes memory of a GPU that nobody reads, or gives it back. Returns false if too little is free.
bool reserve(int gpu, ptrdiff_t bytes);

// Returns the GPU of the thread's current context, or -1.
int device();

// Returns the error that a test has injected for this call of a function, or 0. See `Faults` in cuda.cpp.
int strike(const char* function);

// Adds incorrect use of the library to the report.
void complain(const std::string& what);

// Complains if a communicator has unfinished work on a GPU. For calls that wait for the GPU, which can then
// deadlock.
void check_turn(const std::string& call, int gpu = device());

// Sets the function that tells whether a communicator has unfinished work on a GPU.
void watch_communicators(bool (*have_work)(int device));

// Runs a check when this thread next launches a kernel.
void before_next_launch(std::function<void()> check);

// Returns true if the library with this address was loaded from a folder named "old". It then reports an old version.
bool is_old_copy(const void* address);

// Changes the number of existing objects of a kind. Objects that are left when the process ends are added to the
// report.
void count(const std::string& kind, int change);

// The valid handles of a type. Handles that are unknown, destroyed or of another type are not found.
template <class T>
class Handles {
  public:
    explicit Handles(std::string kind) : kind_(std::move(kind)) {}

    T* add(std::shared_ptr<T> object) {
        std::lock_guard guard(lock_);
        T* handle = object.get();
        live_[handle] = std::move(object);
        count(kind_, 1);
        return handle;
    }

    std::shared_ptr<T> find(const void* handle) {
        std::lock_guard guard(lock_);
        const auto found = live_.find(handle);
        return found == live_.end() ? nullptr : found->second;
    }

    std::shared_ptr<T> remove(const void* handle) {
        std::lock_guard guard(lock_);
        const auto found = live_.find(handle);
        if (found == live_.end()) return nullptr;
        auto object = found->second;
        live_.erase(found);
        count(kind_, -1);
        return object;
    }

    template <class F>
    void each(F visit) {
        std::lock_guard guard(lock_);
        for (auto& [handle, object] : live_) visit(object);
    }

  private:
    std::string kind_;
    std::mutex lock_;
    std::map<const void*, std::shared_ptr<T>> live_;
};

}  // namespace fake
