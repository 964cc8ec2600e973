#include "textflag.h"
#include "sectors_amd64.h"

#define BLOCKS 2
#define V0 Y0
#define V1 Y1
#define V2 Y2
#define V3 Y3
#define V4 Y4
#define V5 Y5
#define V6 Y6
#define V7 Y7
#define KEY Y8
#define TWEAK Y9
#define A Y10
#define B Y11
#define POLY Y12
#define BROADCAST VBROADCASTI128
#define WIDEN(x, v) VINSERTI128 $1, x, v, v

// FIRST_TWEAKS loads the tweak of a sector, and beside it that of the sector's second block.
#define FIRST_TWEAKS \
	VMOVDQU (BX), X9             \
	VMOVDQA X9, X13              \
	SHIFT(1, X13, X10, X11, X12) \
	VINSERTI128 $1, X13, TWEAK, TWEAK

TEXT ·encrypt256(SB), NOSPLIT, $256-64
	ARGUMENTS
	SECTORS(VAESENC, VAESENCLAST)

TEXT ·decrypt256(SB), NOSPLIT, $256-64
	ARGUMENTS
	SECTORS(VAESDEC, VAESDECLAST)
