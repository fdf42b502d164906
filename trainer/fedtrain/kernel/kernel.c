/* The kernel adds several values to a weighted sum, and reads each value and the sum once; numpy
 * needs two passes over the sum for each value, and gives the same bits.
 * Values are added elementwise, in order, and each product is rounded before it is added: compile
 * with -ffp-contract=off. compiler.py does so, and library.py tests each library that it loads. The
 * code is C23. On x86-64, functions exist for several widths. */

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

/* library.py expects this version; raise it for a new function or other arguments. */
int fedtrain_kernel_version() { return 3; }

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

/* Int4 and Int2. quantize.py defines and explains their bits. Each function for one block works on
 * arrays of a fixed length, so that the compiler vectorizes its loops; a last, shorter block is
 * padded with zeros. */

#define VALUES 128
#define NEGLIGIBLE (27 << 23)
#define INFINITE (255 << 23)
#define INLINE static inline __attribute__((always_inline))

INLINE int32_t bits_of(float value) {
    int32_t bits;
    memcpy(&bits, &value, sizeof bits);
    return bits;
}

INLINE float of_bits(uint32_t bits) {
    float value;
    memcpy(&value, &bits, sizeof value);
    return value;
}

INLINE int32_t least(int32_t a, int32_t b) { return a < b ? a : b; }
INLINE int32_t most(int32_t a, int32_t b) { return a > b ? a : b; }

/* The bits of the block's largest magnitude. */
INLINE int32_t find_peak(const float *values) {
    int32_t peak = 0;
    for (int j = 0; j < VALUES; j++) peak = most(peak, bits_of(values[j]) & 0x7fffffff);
    return peak;
}

INLINE uint16_t encode_int4(const float *restrict values, int32_t peak, int32_t length,
                            uint8_t *restrict codes) {
    (void)length;
    const uint32_t bits = (uint32_t)bits_of(of_bits(peak) / 7.0f) & 0xffff0000u;
    const float scale = of_bits(bits);
    uint8_t whole[VALUES];
    /* Adding 1.5 * 2**23 rounds half to even, and leaves the integer in the lowest bits. */
    for (int j = 0; j < VALUES; j++) whole[j] = bits_of(values[j] / scale + 12582912.0f) & 15;
    for (int j = 0; j < VALUES / 2; j++) codes[j] = whole[2 * j] | whole[2 * j + 1] << 4;
    return bits >> 16;
}

INLINE uint16_t encode_int2(const float *restrict values, int32_t peak, int32_t length,
                            uint8_t *restrict codes) {
    const int32_t shift = (peak >> 23) - 141;
    const float factor = of_bits((uint32_t)(127 - shift) << 23);
    int32_t sizes[VALUES], total = 0, small = 0, large = 0;
    for (int j = 0; j < VALUES; j++) {
        sizes[j] = (int32_t)(of_bits(bits_of(values[j]) & 0x7fffffff) * factor);
        total += sizes[j];
    }
    int32_t threshold = (int32_t)(of_bits(peak) * factor) * 3 >> 3;
    for (int step = 0; step < 2; step++) {
        uint32_t both = 0; /* the sum of the larger sizes, and their number from bit 22 on */
        for (int j = 0; j < VALUES; j++) both += -(sizes[j] > threshold) & (sizes[j] | 1 << 22);
        const int32_t count = both >> 22, sum = both & ((1 << 22) - 1);
        small = (total - sum) / most(length - count, 1);
        large = sum / most(count, 1);
        threshold = (small + large) >> 1;
    }
    const int32_t rounded = least((bits_of((float)large) + (1 << 18)) >> 19, 0xfef - shift * 16);
    large = (int32_t)of_bits((uint32_t)rounded << 19);
    const int32_t sixteenths = least((16 * small + large / 2) / large, 15);
    threshold = large * (16 + sixteenths) >> 5;
    uint8_t each[VALUES];
    for (int j = 0; j < VALUES; j++)
        each[j] = (sizes[j] > threshold) | ((uint32_t)bits_of(values[j]) >> 31) << 1;
    uint32_t fours[VALUES / 4];
    memcpy(fours, each, sizeof fours);
    for (int j = 0; j < VALUES / 4; j++) codes[j] = fours[j] * 0x01041040u >> 24;
    return (rounded + shift * 16) << 4 | sixteenths;
}

/* Returns whether the block holds -8. */
INLINE int decode_int4(const uint8_t *restrict codes, uint16_t bits, float *restrict values) {
    const float scale = of_bf16(bits);
    uint8_t each[VALUES], invalid = 0;
    for (int j = 0; j < VALUES / 2; j++) {
        each[2 * j] = codes[j] & 15;
        each[2 * j + 1] = codes[j] >> 4;
    }
    for (int j = 0; j < VALUES; j++) invalid |= each[j] == 8;
    for (int j = 0; j < VALUES; j++) values[j] = (float)((each[j] ^ 8) - 8) * scale;
    return invalid;
}

INLINE int decode_int2(const uint8_t *restrict codes, uint16_t bits, float *restrict values) {
    const uint32_t large = (uint32_t)(bits >> 4) << 19;
    const uint32_t small = bits_of((float)(bits & 15) / 16.0f * of_bits(large));
    uint32_t fours[VALUES / 4];
    for (int j = 0; j < VALUES / 4; j++) {
        const uint32_t halves = codes[j] | (uint32_t)codes[j] << 12;
        fours[j] = (halves | halves << 6) & 0x03030303u;
    }
    uint8_t each[VALUES];
    memcpy(each, fours, sizeof each);
    for (int j = 0; j < VALUES; j++) {
        const uint32_t code = each[j];
        values[j] = of_bits((small ^ (-(code & 1) & (small ^ large))) | (code >> 1) << 31);
    }
    return 0;
}

/* Defines fedtrain_encode_NAME, which returns 1 if a value is not finite, and fedtrain_decode_NAME,
 * which returns 1 if a code is invalid. PER_BYTE: the number of codes in a byte. */
#define CODEC(NAME, PER_BYTE)                                                                      \
    FOR_EACH_CPU int fedtrain_encode_##NAME(const float *values, uint8_t *codes, uint16_t *scales, \
                                            size_t count) {                                        \
        for (size_t i = 0; i < count; i += VALUES) {                                               \
            const int32_t length = count - i < VALUES ? count - i : VALUES;                        \
            const float *block = values + i;                                                       \
            uint8_t *out = codes + i / PER_BYTE, last_codes[VALUES / PER_BYTE];                    \
            float last[VALUES];                                                                    \
            if (length < VALUES) {                                                                 \
                memset(last, 0, sizeof last);                                                      \
                block = memcpy(last, block, length * sizeof *last);                                \
                out = last_codes;                                                                  \
            }                                                                                      \
            const int32_t peak = find_peak(block);                                                 \
            if (peak >= INFINITE) return 1;                                                        \
            if (peak < NEGLIGIBLE) memset(out, 0, sizeof last_codes);                              \
            scales[i / VALUES] = peak < NEGLIGIBLE ? 0 : encode_##NAME(block, peak, length, out);  \
            if (length < VALUES)                                                                   \
                memcpy(codes + i / PER_BYTE, out, (length + PER_BYTE - 1) / PER_BYTE);             \
        }                                                                                          \
        return 0;                                                                                  \
    }                                                                                              \
    FOR_EACH_CPU int fedtrain_decode_##NAME(float *values, const uint8_t *codes,                   \
                                            const uint16_t *scales, size_t count) {                \
        int invalid = 0;                                                                           \
        size_t i = 0;                                                                              \
        for (; i + VALUES <= count; i += VALUES)                                                   \
            invalid |= decode_##NAME(codes + i / PER_BYTE, scales[i / VALUES], values + i);        \
        if (i < count) {                                                                           \
            uint8_t last_codes[VALUES / PER_BYTE] = {0};                                           \
            float last[VALUES];                                                                    \
            memcpy(last_codes, codes + i / PER_BYTE, (count - i + PER_BYTE - 1) / PER_BYTE);       \
            invalid |= decode_##NAME(last_codes, scales[i / VALUES], last);                        \
            memcpy(values + i, last, (count - i) * sizeof *last);                                  \
        }                                                                                          \
        return invalid;                                                                            \
    }

CODEC(int4, 2)
CODEC(int2, 4)
