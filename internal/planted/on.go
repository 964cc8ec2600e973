//go:build planted

package planted

// On says that this is a build for tests.
const On = true
