//go:build quick

package kerneltest

import (
	"testing"
)

func testSanity(t *testing.T) { t.Fatal("the build tag quick leaves out csi-sanity") }
