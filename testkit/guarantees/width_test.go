//go:build !race

package guarantees

// cellsAtOnce is far above the number of CPUs, because most cells wait for a timer of the product.
const cellsAtOnce = 32
