package top

import (
	"slices"
	"testing"

	"github.com/opencurve/curve-nbd/operate/monitor"
)

func TestGatewaysOfOneMachineHaveTheirOwnNames(t *testing.T) {
	var got []string
	for _, row := range Loads("gateway", []monitor.NamedLoad{{Name: "n1", Owner: "a"}, {Name: "n1", Owner: "b"}, {Name: "n2", Owner: "c"}}).rows {
		got = append(got, row[0].text)
	}
	if !slices.Equal(got, []string{"a", "b", "n2"}) {
		t.Errorf("the gateways are called %q", got)
	}
}
