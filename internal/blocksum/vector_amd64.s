#include "textflag.h"

// func extendedFeatures() uint32
TEXT ·extendedFeatures(SB), NOSPLIT, $0-4
	MOVL $7, AX
	XORL CX, CX
	CPUID
	MOVL CX, ret+0(FP)
	RET

// CHAINS gives each of the four chains its next 8 bytes.
#define CHAINS(at) \
	CRC32Q (at+0)(SI), R8     \
	CRC32Q (at+512)(SI), R9   \
	CRC32Q (at+1024)(SI), R10 \
	CRC32Q (at+1536)(SI), R11

// FOLD sets into to the lanes, moved by a pair of factors, plus the operand plus. It changes lanes and spare.
#define FOLD(lanes, by, spare, plus, into) \
	VPCLMULQDQ $0x00, by, lanes, spare \
	VPCLMULQDQ $0x11, by, lanes, lanes \
	VPXOR      plus, spare, spare      \
	VPXOR      spare, lanes, into

// func sumWith(block *[4096]byte, factors *[7][2]uint64) uint32
TEXT ·sumWith(SB), NOSPLIT, $0-20
	MOVQ block+0(FP), SI
	LEAQ 2048(SI), DI
	MOVQ factors+8(FP), DX
	MOVL $0xffffffff, R8
	XORL R9, R9
	XORL R10, R10
	XORL R11, R11
	VBROADCASTI128 0(DX), Y8
	VMOVDQU 0(DI), Y0
	VMOVDQU 32(DI), Y1
	VMOVDQU 64(DI), Y2
	VMOVDQU 96(DI), Y3
	MOVL $15, CX

loop:
	FOLD(Y0, Y8, Y4, 128(DI), Y0)
	CHAINS(0)
	FOLD(Y1, Y8, Y5, 160(DI), Y1)
	CHAINS(8)
	FOLD(Y2, Y8, Y6, 192(DI), Y2)
	CHAINS(16)
	FOLD(Y3, Y8, Y7, 224(DI), Y3)
	CHAINS(24)
	ADDQ $128, DI
	ADDQ $32, SI
	DECL CX
	JNZ  loop

	// The chains take their last 32 bytes while the eight lanes become one.
	VBROADCASTI128 16(DX), Y8
	FOLD(Y0, Y8, Y4, Y3, Y3)
	CHAINS(0)
	VBROADCASTI128 32(DX), Y8
	FOLD(Y1, Y8, Y5, Y3, Y3)
	CHAINS(8)
	VBROADCASTI128 48(DX), Y8
	FOLD(Y2, Y8, Y6, Y3, Y3)
	CHAINS(16)
	VEXTRACTI128 $1, Y3, X0
	VMOVDQU 64(DX), X8
	FOLD(X3, X8, X4, X0, X0)
	CHAINS(24)

	// The moved chains are 64 bits, which count like the last 8 bytes of the block.
	VMOVQ   R8, X1
	VPINSRQ $1, R9, X1, X1
	VMOVQ   R10, X2
	VPINSRQ $1, R11, X2, X2
	VPXOR   X3, X3, X3
	FOLD(X1, 80(DX), X4, X3, X3)
	FOLD(X2, 96(DX), X5, X3, X3)
	VMOVQ   X3, CX
	VMOVQ   X0, BX
	VPEXTRQ $1, X0, DX
	XORQ    CX, DX
	XORL    AX, AX
	CRC32Q  BX, AX
	CRC32Q  DX, AX
	NOTL    AX
	VZEROUPPER
	MOVL    AX, ret+16(FP)
	RET
