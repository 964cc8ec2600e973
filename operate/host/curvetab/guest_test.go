package curvetab

import (
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
)

func TestTheDiskOfAGuestIsListedAndMappedAgainAsOne(t *testing.T) {
	if options := Options(api.DeviceOf(&controlpb.Device{Guest: true})); !strings.HasPrefix(options, "guest") {
		t.Errorf("it is listed with %q", options)
	}
	entry := EntryOf(&controlpb.Device{Volume: "vm"}, &controlpb.MapVolumeRequest{Guest: true})
	if !strings.HasPrefix(entry.options, "guest") {
		t.Errorf("its line has %q", entry.options)
	}
}
