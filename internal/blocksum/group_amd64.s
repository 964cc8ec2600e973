#include "textflag.h"

// CHAINS gives each of the blocks 0 to 3 its next 8 bytes.
#define CHAINS(at) \
	CRC32Q (at+0)(SI), R8     \
	CRC32Q (at+4096)(SI), R9  \
	CRC32Q (at+8192)(SI), R10 \
	CRC32Q (at+12288)(SI), R11

// BEGIN loads the first 32 bytes of a block into its lanes, with the initial value of the CRC, which is in X9.
#define BEGIN(block, low, high) \
	VPXOR   (block*4096)(SI), X9, low \
	VMOVDQU (block*4096+16)(SI), high

// LANE moves a lane by 32 bytes, and adds the data that is there.
#define LANE(at, lane) \
	VPCLMULQDQ $0x00, X8, lane, X9   \
	VPCLMULQDQ $0x11, X8, lane, lane \
	VPXOR      (at+32)(SI), X9, X9   \
	VPXOR      X9, lane, lane

#define LANES(block, low, high) \
	LANE(block*4096, low) \
	LANE(block*4096+16, high)

// REDUCE continues the CRC in AX with the bytes of a lane.
#define REDUCE(lane) \
	VMOVQ   lane, BX     \
	VPEXTRQ $1, lane, CX \
	CRC32Q  BX, AX       \
	CRC32Q  CX, AX

#define STORE(block, crc) \
	NOTL crc \
	MOVL crc, (block*4)(DI)

// END stores the sum of a block, which is that of its last two lanes.
#define END(block, low, high) \
	XORL AX, AX  \
	REDUCE(low)  \
	REDUCE(high) \
	STORE(block, AX)

// func sumsWith(sums *[8]uint32, blocks *[32768]byte, factors *[2]uint64)
TEXT ·sumsWith(SB), NOSPLIT, $0-24
	MOVQ    sums+0(FP), DI
	MOVQ    blocks+8(FP), SI
	MOVQ    factors+16(FP), DX
	VMOVDQU (DX), X8
	MOVL    $0xffffffff, R8
	MOVL    R8, R9
	MOVL    R8, R10
	MOVL    R8, R11
	VMOVQ   R8, X9
	BEGIN(4, X0, X1)
	BEGIN(5, X2, X3)
	BEGIN(6, X4, X5)
	BEGIN(7, X6, X7)
	MOVL    $127, CX

	PCALIGN $32
loop:
	LANES(4, X0, X1)
	CHAINS(0)
	LANES(5, X2, X3)
	CHAINS(8)
	LANES(6, X4, X5)
	CHAINS(16)
	LANES(7, X6, X7)
	CHAINS(24)
	ADDQ $32, SI
	DECL CX
	JNZ  loop

	CHAINS(0)
	CHAINS(8)
	CHAINS(16)
	CHAINS(24)
	STORE(0, R8)
	STORE(1, R9)
	STORE(2, R10)
	STORE(3, R11)
	END(4, X0, X1)
	END(5, X2, X3)
	END(6, X4, X5)
	END(7, X6, X7)
	RET
