/* The kernel adds several values to a weighted sum, and reads each value and the sum once; numpy
 * needs two passes over the sum for each fp32 value and three for bf16, and gives the same bits.
 * Values are added elementwise, in order, and each product is rounded before it is added: compile
 * with -ffp-contract=off. kernel_build.py does so, and kernel.py tests each library that it loads. The
 * code is C11 with vectors of gcc and clang. On x86-64, functions exist for several widths. */

#include <stddef.h>
#include <stdint.h>
#include <stdlib.h> /* only for __GLIBC__: other C libraries cannot choose at load time */
#include <string.h>

#if defined(__x86_64__) && defined(__GLIBC__)
#define FOR_EACH_CPU __attribute__((target_clones("avx512f", "avx2", "default")))
#else
#define FOR_EACH_CPU
#endif

#if defined(__GNUC__)
#define PREFETCH(address) __builtin_prefetch(address)
#else
#define PREFETCH(address) ((void)0)
#endif

#define BLOCK 64   /* sums that stay in the processor's registers while all values are added */
#define AHEAD 512  /* Processors do not foresee reads that alternate between many arrays. */
#define LINE 64

/* kernel.py expects this version; it changes with the functions and their arguments. */
int fedtrain_kernel_version(void) { return 2; }

static inline float of_bf16(uint16_t bits) {
    uint32_t word = (uint32_t)bits << 16;
    float wide;
    memcpy(&wide, &word, sizeof wide);
    return wide;
}

/* first: the partial sum becomes the sum of the products, whatever it was before (so -0.0 stays
 * -0.0). */
FOR_EACH_CPU
void fedtrain_add_fp32(float *restrict partial, const float *const *values, const float *weights,
                       size_t number, size_t count, int first) {
    size_t i = 0;
    for (; i + BLOCK <= count; i += BLOCK) {
        float sums[BLOCK];
        if (!first) memcpy(sums, partial + i, sizeof sums);
        for (size_t k = 0; k < number; k++) {
            const float *value = values[k] + i;
            const float weight = weights[k];
            for (size_t byte = 0; byte < sizeof sums; byte += LINE)
                PREFETCH((const char *)value + AHEAD + byte);
            if (first && k == 0)
                for (int j = 0; j < BLOCK; j++) sums[j] = value[j] * weight;
            else
                for (int j = 0; j < BLOCK; j++) sums[j] += value[j] * weight;
        }
        memcpy(partial + i, sums, sizeof sums);
    }
    for (; i < count; i++) {
        float sum = values[0][i] * weights[0];
        if (!first) sum = partial[i] + sum;
        for (size_t k = 1; k < number; k++) sum += values[k][i] * weights[k];
        partial[i] = sum;
    }
}

/* A word holds two bf16 values. The sums of the words' lower and upper values stay apart until all
 * values are added: to separate them each time would take as long as the additions. BYTES: size of
 * the vectors. On big-endian processors the halves are exchanged, so kernel.py uses numpy there. */
#define ADD_BF16(NAME, TARGET, BYTES)                                                              \
    TARGET static void NAME(float *restrict partial, const uint16_t *const *values,                \
                            const float *weights, size_t number, size_t count, int first) {        \
        typedef uint32_t Words __attribute__((vector_size(BYTES)));                                \
        typedef float Floats __attribute__((vector_size(BYTES)));                                  \
        const size_t block = BYTES / sizeof(uint16_t);                                             \
        size_t i = 0;                                                                              \
        for (; i + block <= count; i += block) {                                                   \
            Words words;                                                                           \
            memcpy(&words, values[0] + i, sizeof words);                                           \
            Floats lower = (Floats)(words << 16) * weights[0];                                     \
            Floats upper = (Floats)(words & 0xffff0000u) * weights[0];                             \
            if (!first)                                                                            \
                for (size_t j = 0; j < block / 2; j++) {                                           \
                    lower[j] += partial[i + 2 * j];                                                \
                    upper[j] += partial[i + 2 * j + 1];                                            \
                }                                                                                  \
            for (size_t k = 1; k < number; k++) {                                                  \
                memcpy(&words, values[k] + i, sizeof words);                                       \
                PREFETCH((const char *)(values[k] + i) + AHEAD);                                   \
                lower += (Floats)(words << 16) * weights[k];                                       \
                upper += (Floats)(words & 0xffff0000u) * weights[k];                               \
            }                                                                                      \
            for (size_t j = 0; j < block / 2; j++) {                                               \
                partial[i + 2 * j] = lower[j];                                                     \
                partial[i + 2 * j + 1] = upper[j];                                                 \
            }                                                                                      \
        }                                                                                          \
        for (; i < count; i++) {                                                                   \
            float sum = of_bf16(values[0][i]) * weights[0];                                        \
            if (!first) sum = partial[i] + sum;                                                    \
            for (size_t k = 1; k < number; k++) sum += of_bf16(values[k][i]) * weights[k];         \
            partial[i] = sum;                                                                      \
        }                                                                                          \
    }

ADD_BF16(add_bf16, , 16)
#if defined(__x86_64__) && defined(__GNUC__)
ADD_BF16(add_bf16_avx2, __attribute__((target("avx2"))), 32)
ADD_BF16(add_bf16_avx512, __attribute__((target("avx512f"))), 64)
#endif

void fedtrain_add_bf16(float *restrict partial, const uint16_t *const *values, const float *weights,
                       size_t number, size_t count, int first) {
#if defined(__x86_64__) && defined(__GNUC__)
    if (__builtin_cpu_supports("avx512f")) {
        add_bf16_avx512(partial, values, weights, number, count, first);
        return;
    }
    if (__builtin_cpu_supports("avx2")) {
        add_bf16_avx2(partial, values, weights, number, count, first);
        return;
    }
#endif
    add_bf16(partial, values, weights, number, count, first);
}
