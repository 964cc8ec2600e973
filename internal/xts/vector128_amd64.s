#include "textflag.h"
#include "sectors_amd64.h"

#define BLOCKS 1
#define V0 X0
#define V1 X1
#define V2 X2
#define V3 X3
#define V4 X4
#define V5 X5
#define V6 X6
#define V7 X7
#define KEY X8
#define TWEAK X9
#define A X10
#define B X11
#define POLY X12
#define BROADCAST VMOVDQU
#define WIDEN(x, v) VMOVDQA x, v
#define FIRST_TWEAKS VMOVDQU (BX), TWEAK

TEXT ·encrypt128(SB), NOSPLIT, $128-64
	ARGUMENTS
	SECTORS(VAESENC, VAESENCLAST)

TEXT ·decrypt128(SB), NOSPLIT, $128-64
	ARGUMENTS
	SECTORS(VAESDEC, VAESDECLAST)

// With the same word in each column, the last round is only the S-box.
TEXT ·subWord(SB), NOSPLIT, $0-12
	MOVL       w+0(FP), AX
	MOVQ       AX, X0
	PSHUFD     $0, X0, X0
	PXOR       X1, X1
	AESENCLAST X1, X0
	MOVQ       X0, AX
	MOVL       AX, ret+8(FP)
	RET

TEXT ·invMixColumns(SB), NOSPLIT, $0-8
	MOVQ   key+0(FP), AX
	MOVOU  (AX), X0
	AESIMC X0, X0
	MOVOU  X0, (AX)
	RET
