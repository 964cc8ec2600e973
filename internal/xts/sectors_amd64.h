// The macros below work on vectors of BLOCKS blocks. V0 to V7 hold the data, KEY a round key, and TWEAK the tweaks of the
// next vector. POLY has the reduction polynomial of GF(2^128), and A and B are scratch.

// SHIFT multiplies each block of t by x^n.
#define SHIFT(n, t, a, b, poly) \
	VPSRLQ     $(64-n), t, a    \
	VPCLMULQDQ $1, poly, a, b   \
	VPSLLDQ    $8, a, a         \
	VPSLLQ     $n, t, t         \
	VPXOR      a, t, t          \
	VPXOR      b, t, t

// LOAD reads vector i, and adds its tweaks and the first round key. It leaves the tweaks on the stack for STORE.
#define LOAD(i, v) \
	VMOVDQU TWEAK, (i*BLOCKS*16)(SP)    \
	VPXOR   (i*BLOCKS*16)(SI), TWEAK, v \
	VPXOR   KEY, v, v                   \
	SHIFT(BLOCKS, TWEAK, A, B, POLY)

// STORE writes vector i after its last round, whose key it combines with the tweaks.
#define STORE(last, i, v) \
	VPXOR   (i*BLOCKS*16)(SP), KEY, A \
	last    A, v, v                   \
	VMOVDQU v, (i*BLOCKS*16)(DI)

#define ROUND(round, r) \
	BROADCAST (r*16)(AX), KEY \
	round     KEY, V0, V0     \
	round     KEY, V1, V1     \
	round     KEY, V2, V2     \
	round     KEY, V3, V3     \
	round     KEY, V4, V4     \
	round     KEY, V5, V5     \
	round     KEY, V6, V6     \
	round     KEY, V7, V7

// SECTORS is the body of a function. AX has the keys, DI dst, SI src, CX the bytes that are left, and BX the tweaks.
#define SECTORS(round, last) \
	MOVQ  $0x87, DX                                                                    \
	VMOVQ DX, X12                                                                      \
	WIDEN(X12, POLY)                                                                   \
sector:                                                                                \
	FIRST_TWEAKS                                                                       \
	ADDQ $16, BX                                                                       \
group:                                                                                 \
	BROADCAST (AX), KEY                                                                \
	LOAD(0, V0); LOAD(1, V1); LOAD(2, V2); LOAD(3, V3)                                 \
	LOAD(4, V4); LOAD(5, V5); LOAD(6, V6); LOAD(7, V7)                                 \
	ROUND(round, 1); ROUND(round, 2); ROUND(round, 3); ROUND(round, 4)                 \
	ROUND(round, 5); ROUND(round, 6); ROUND(round, 7); ROUND(round, 8)                 \
	ROUND(round, 9); ROUND(round, 10); ROUND(round, 11); ROUND(round, 12)              \
	ROUND(round, 13)                                                                   \
	BROADCAST (14*16)(AX), KEY                                                         \
	STORE(last, 0, V0); STORE(last, 1, V1); STORE(last, 2, V2); STORE(last, 3, V3)     \
	STORE(last, 4, V4); STORE(last, 5, V5); STORE(last, 6, V6); STORE(last, 7, V7)     \
	ADDQ  $(8*BLOCKS*16), SI                                                           \
	ADDQ  $(8*BLOCKS*16), DI                                                           \
	SUBQ  $(8*BLOCKS*16), CX                                                           \
	TESTQ $511, CX                                                                     \
	JNZ   group                                                                        \
	TESTQ CX, CX                                                                       \
	JNZ   sector                                                                       \
	VZEROUPPER                                                                         \
	RET

#define ARGUMENTS \
	MOVQ keys+0(FP), AX      \
	MOVQ dst_base+8(FP), DI  \
	MOVQ src_base+32(FP), SI \
	MOVQ src_len+40(FP), CX  \
	MOVQ t+56(FP), BX
