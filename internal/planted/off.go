//go:build !planted

// Package planted says whether tests may plant bugs and probes, which takes the build tag of that name.
package planted

// On is a constant, so the compiler removes the faulty branches from the product.
const On = false
