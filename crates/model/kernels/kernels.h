// The list of all kernels but those of int8.h. src/device/kernels.rs launches them by name.
#pragma once

#include "attention.h"
#include "cache.h"
#include "delta.h"
#include "gated.h"
#include "labels.h"
#include "lora.h"
#include "norm.h"
#include "rope.h"
#include "rows.h"

// Expands to X(name, arguments, function) for each kernel of one dtype.
#define KERNELS_OF(X, suffix, T)                              \
    X(embed_##suffix, EmbedArgs, embed<T>)                    \
    X(gather_##suffix, GatherArgs, gather<T>)                 \
    X(cache_rows_##suffix, CacheRowsArgs, cache_rows<T>)      \
    X(fill_##suffix, FillArgs, fill<T>)                       \
    X(norm_##suffix, NormArgs, norm<T>)                       \
    X(rope_##suffix, RopeArgs, rope<T>)                       \
    X(gated_##suffix, GatedArgs, gated<T>)                    \
    X(gate_heads_##suffix, GateHeadsArgs, gate_heads<T>)      \
    X(delta_inputs_##suffix, DeltaInputsArgs, delta_inputs<T>) \
    X(delta_rule_##suffix, DeltaRuleArgs, delta_rule<T>)      \
    X(lora_shrink_##suffix, ShrinkArgs, lora_shrink<T>)       \
    X(lora_expand_##suffix, ExpandArgs, lora_expand<T>)       \
    X(label_logits_##suffix, LabelLogitsArgs, label_logits<T>) \
    X(attention_plain_##suffix, AttentionArgs, attention_plain<T>)

// The kernels of all GPUs. Attention on tensor cores with wider heads needs more shared memory than Turing has.
#define TURING_KERNELS(X)                       \
    X(rope_table, RopeTableArgs, rope_table)    \
    X(label_parts, LabelPartsArgs, label_parts) \
    KERNELS_OF(X, f32, float)                   \
    KERNELS_OF(X, f16, f16)                     \
    X(attention_64_f16, AttentionArgs, (attention<f16, 64>))

#define KERNELS(X)                                               \
    TURING_KERNELS(X)                                            \
    X(attention_128_f16, AttentionArgs, (attention<f16, 128>))   \
    X(attention_256_f16, AttentionArgs, (attention<f16, 256>))   \
    KERNELS_OF(X, bf16, bf16)                                    \
    X(attention_64_bf16, AttentionArgs, (attention<bf16, 64>))   \
    X(attention_128_bf16, AttentionArgs, (attention<bf16, 128>)) \
    X(attention_256_bf16, AttentionArgs, (attention<bf16, 256>))
