package main

import (
	"strings"
	"testing"

	"github.com/jedib0t/go-pretty/v6/table"

	"github.com/opencurve/curve-nbd/gateway"
)

func TestStatusWarnsOfOpenNBD(t *testing.T) {
	w := table.NewWriter()
	statusViewOf(gateway.Status{OpenNBD: []string{"10.0.0.1:10809"}}, nil).table(w)
	if got := w.Render(); !strings.Contains(got, "10.0.0.1:10809: NBD is open") {
		t.Error(got)
	}
}
