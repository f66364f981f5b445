// A library for LD_PRELOAD, which lets a processor without AMX run the tile instructions of a program.
//
// Each tile instruction raises SIGILL, and the handler decodes and executes it. A program that breaks a rule of the
// instructions or of Linux is ended. The encodings are in volume 2 of Intel's Software Developer's Manual.
//
// TILES_FAULT=refusal lets Linux refuse AMX, and TILES_FAULT=order adds the products in another order.
#define _GNU_SOURCE
#include <cpuid.h>
#include <errno.h>
#include <immintrin.h>
#include <link.h>
#include <math.h>
#include <signal.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <ucontext.h>

enum { TILES = 8, SIDE = 16, ROW_BYTES = 64, PAGE_BYTES = 4096 };
enum { ARCH_REQ_XCOMP_PERM = 0x1023, XFEATURE_XTILEDATA = 18, AUX_MINSIGSTKSZ = 51, SIGNAL_FRAME_BYTES = 11952 };
// MXCSR: round to nearest even, and take subnormal inputs and results for zero
enum { AMX_ROUNDING = 0x9fc0 };

// The opcode, followed by the two bits of the prefix.
enum Operation {
    LDTILECFG_OR_TILERELEASE = 0x490,
    TILEZERO = 0x493,
    TILELOADDT1 = 0x4b1,
    TILESTORED = 0x4b2,
    TILELOADD = 0x4b3,
    TDPBF16PS = 0x5c2,
};

typedef union {
    float sums[SIDE][SIDE];
    uint32_t pairs[SIDE][SIDE];
} Tile;

typedef struct {
    enum Operation operation;
    int length;
    int tiles[3];
    // NULL if all operands are tiles
    uint8_t *address;
    int64_t stride;
} Instruction;

static __thread Tile tiles[TILES] __attribute__((tls_model("initial-exec")));
static __thread bool is_configured __attribute__((tls_model("initial-exec")));
static _Atomic long products;
static _Atomic bool is_permitted;
static _Atomic bool is_refused;
static bool has_other_order;

static void require(bool condition, const char *problem) {
    if (!condition) {
        fprintf(stderr, "tiles: %s\n", problem);
        _Exit(97);
    }
}

// === Linux ===

long wrapped_syscall(long, long, long, long, long, long, long) __asm__("syscall");
long wrapped_syscall(long number, long a, long b, long c, long d, long e, long f) {
    long result = number;
    if (number == SYS_arch_prctl && a == ARCH_REQ_XCOMP_PERM) {
        require(b == XFEATURE_XTILEDATA, "the program requests another feature than the tiles");
        is_permitted = !is_refused;
        result = is_permitted ? 0 : -ENOSPC;
    } else {
        register long r10 __asm__("r10") = d, r8 __asm__("r8") = e, r9 __asm__("r9") = f;
        __asm__ volatile("syscall"
                         : "+a"(result)
                         : "D"(a), "S"(b), "d"(c), "r"(r10), "r"(r8), "r"(r9)
                         : "rcx", "r11", "memory");
    }

    if (result >= 0) return result;
    errno = -result;
    return -1;
}

unsigned long __getauxval(unsigned long);
unsigned long getauxval(unsigned long key) { return key == AUX_MINSIGSTKSZ ? SIGNAL_FRAME_BYTES : __getauxval(key); }

// Linux permits AMX only if every signal stack has room for the tiles.
int sigaltstack(const stack_t *stack, stack_t *old_stack) {
    if (stack && !(stack->ss_flags & SS_DISABLE)) {
        require(stack->ss_size >= SIGNAL_FRAME_BYTES, "a signal stack is too small for the tiles");
    }
    return wrapped_syscall(SYS_sigaltstack, (long)stack, (long)old_stack, 0, 0, 0, 0);
}

// === CPUID ===

// Returns true between the `mov REGISTER, rbx` and the `xchg` with which Rust surrounds each CPUID.
static bool is_place_of_cpuid(const uint8_t *code) {
    return code[-2] == 0x89 && (code[-1] & 0xf8) == 0xd8 && code[0] == 0x0f && code[3] == 0x87;
}

// Replaces CPUID by UD2, which has the same length and raises SIGILL. Many processors cannot trap CPUID itself.
static int replace_cpuid(struct dl_phdr_info *program, size_t size, void *data) {
    for (const Elf64_Phdr *segment = program->dlpi_phdr; segment < program->dlpi_phdr + program->dlpi_phnum; segment++) {
        if (segment->p_type != PT_LOAD || !(segment->p_flags & PF_X)) continue;

        uint8_t *code = (uint8_t *)(program->dlpi_addr + segment->p_vaddr);
        uint8_t *end = code + segment->p_memsz;
        uint8_t *page = code - (uintptr_t)code % PAGE_BYTES;
        require(mprotect(page, end - page, PROT_READ | PROT_WRITE | PROT_EXEC) == 0, "the code cannot be changed");
        for (; (code = memmem(code, end - code, "\x0f\xa2", 2)); code++) {
            if (is_place_of_cpuid(code)) code[1] = 0x0b;
        }
    }
    // the program comes first, and its libraries stay as they are
    return 1;
}

static void announce_amx(greg_t *registers) {
    unsigned leaf = registers[REG_RAX];
    unsigned subleaf = registers[REG_RCX];
    unsigned eax, ebx, ecx, edx;
    __cpuid_count(leaf, subleaf, eax, ebx, ecx, edx);
    if (leaf == 7 && subleaf == 0) edx |= 1 << 22 | 1 << 24; // AMX-BF16 and AMX-TILE

    registers[REG_RAX] = eax;
    registers[REG_RBX] = ebx;
    registers[REG_RCX] = ecx;
    registers[REG_RDX] = edx;
}

// === tile instructions ===

static bool is_tile_instruction(const uint8_t *code) {
    bool has_prefix = code[0] == 0xc4 && (code[1] & 31) == 2 && !(code[2] & 0x84); // VEX.128.0F38.W0
    return has_prefix && (code[3] == 0x49 || code[3] == 0x4b || code[3] == 0x5c);
}

static Instruction decode(const uint8_t *code, const greg_t *registers) {
    static const int REGISTERS[] = {REG_RAX, REG_RCX, REG_RDX, REG_RBX, REG_RSP, REG_RBP, REG_RSI, REG_RDI,
                                    REG_R8,  REG_R9,  REG_R10, REG_R11, REG_R12, REG_R13, REG_R14, REG_R15};
    int mod = code[4] >> 6;
    int base = code[4] & 7;
    Instruction instruction = {
        .operation = code[3] << 4 | (code[2] & 3),
        .length = 5,
        .tiles = {code[4] >> 3 & 7, base, ~code[2] >> 3 & 7},
    };
    if (mod == 3) return instruction;

    if (base == 4) {
        int sib = code[instruction.length++];
        int index = (sib >> 3 & 7) | (code[1] & 0x40 ? 0 : 8);
        if (index != 4) instruction.stride = registers[REGISTERS[index]] << (sib >> 6);
        base = sib & 7;
    }
    require(mod != 0 || base != 5, "an address has no base register");

    int32_t offset = 0;
    if (mod == 1) offset = (int8_t)code[instruction.length++];
    if (mod == 2) {
        memcpy(&offset, code + instruction.length, sizeof offset);
        instruction.length += sizeof offset;
    }
    instruction.address = (uint8_t *)registers[REGISTERS[base | (code[1] & 0x20 ? 0 : 8)]] + offset;
    return instruction;
}

// Loads a configuration. Without one, releases the tiles.
static void configure(const uint8_t *configuration) {
    if (configuration) {
        uint8_t expected[64] = {1};
        for (int tile = 0; tile < TILES; tile++) {
            expected[16 + 2 * tile] = ROW_BYTES;
            expected[48 + tile] = SIDE;
        }
        require(memcmp(expected, configuration, sizeof expected) == 0, "the configuration is not eight whole tiles");
        require(!is_configured, "tiles in use are configured again");
    }
    memset(tiles, 0, sizeof tiles);
    is_configured = configuration != NULL;
}

// Returns the first or the second bf16 number of a pair.
static float widen(uint32_t pair, int half) {
    union { uint32_t bits; float value; } number = {half ? pair & 0xffff0000 : pair << 16};
    return number.value;
}

static void multiply(Tile *result, const Tile *rows, const Tile *columns) {
    require(result != rows && result != columns && rows != columns, "a product names a tile twice");
    for (int m = 0; m < SIDE; m++) {
        float even[SIDE] = {0};
        float odd[SIDE] = {0};
        for (int k = 0; k < SIDE; k++) {
            for (int n = 0; n < SIDE; n++) {
                even[n] = fmaf(widen(rows->pairs[m][k], 0), widen(columns->pairs[k][n], 0), even[n]);
                odd[n] = fmaf(widen(rows->pairs[m][k], 1), widen(columns->pairs[k][n], 1), odd[n]);
            }
        }
        for (int n = 0; n < SIDE; n++) {
            float sum = result->sums[m][n];
            result->sums[m][n] = has_other_order ? (sum + even[n]) + odd[n] : sum + (even[n] + odd[n]);
        }
    }
    products++;
}

static void execute(Instruction instruction) {
    uint8_t *address = instruction.address;
    if (instruction.operation == LDTILECFG_OR_TILERELEASE) {
        configure(address);
        return;
    }

    require(is_permitted, "tiles are used without Linux's permission");
    require(is_configured, "this thread has not configured its tiles");
    Tile *tile = &tiles[instruction.tiles[0]];
    switch (instruction.operation) {
    case TILEZERO:
        memset(tile, 0, sizeof *tile);
        break;
    case TILELOADD:
    case TILELOADDT1:
        for (int row = 0; row < SIDE; row++) memcpy(tile->pairs[row], address + row * instruction.stride, ROW_BYTES);
        break;
    case TILESTORED:
        for (int row = 0; row < SIDE; row++) memcpy(address + row * instruction.stride, tile->pairs[row], ROW_BYTES);
        break;
    case TDPBF16PS:
        multiply(tile, &tiles[instruction.tiles[1]], &tiles[instruction.tiles[2]]);
        break;
    default:
        require(false, "unknown tile instruction");
    }
}

static void on_illegal_instruction(int number, siginfo_t *info, void *context) {
    greg_t *registers = ((ucontext_t *)context)->uc_mcontext.gregs;
    const uint8_t *code = (const uint8_t *)registers[REG_RIP];
    if (is_place_of_cpuid(code)) {
        announce_amx(registers);
        registers[REG_RIP] += 2;
        return;
    }

    require(is_tile_instruction(code), "illegal instruction");
    // the return from the handler restores the program's rounding
    _mm_setcsr(AMX_ROUNDING);
    // a signal takes longer than an instruction, so one handles all that follow each other
    while (is_tile_instruction(code)) {
        Instruction instruction = decode(code, registers);
        execute(instruction);
        code += instruction.length;
    }
    registers[REG_RIP] = (greg_t)code;
}

__attribute__((constructor)) static void start(void) {
    const char *fault = getenv("TILES_FAULT");
    is_refused = fault && strcmp(fault, "refusal") == 0;
    has_other_order = fault && strcmp(fault, "order") == 0;

    sigaction(SIGILL, &(struct sigaction){.sa_sigaction = on_illegal_instruction, .sa_flags = SA_SIGINFO}, NULL);
    dl_iterate_phdr(replace_cpuid, NULL);
}

__attribute__((destructor)) static void report(void) { fprintf(stderr, "tile products: %ld\n", products); }
