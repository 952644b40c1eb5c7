package grantcheck

import (
	"strings"
	"testing"

	"unibus.internal/bus"
)

func TestPresetsAreComparedWithTheStreams(t *testing.T) {
	shop := bus.AppAccountInfo{Name: "shop", Streams: []bus.AppStream{{Name: "ORDERS"}, {Name: "KV_carts"}}}
	for name, want := range map[bus.Preset]string{
		"publish:ORDERS":       "allows only the subject ORDERS",
		"publish:orders.>":     "",
		"consume:NOPE/x":       "needs the stream NOPE",
		"consume:ORDERS/x":     "",
		"read-stream:*":        "",
		"read-bucket:carts":    "",
		"write-bucket:ORDERS":  "needs the stream KV_ORDERS",
		"read-objects:carts":   "needs the stream OBJ_carts",
		"read-bucket:{handle}": "",
		"call:ORDERS":          "",
	} {
		got := strings.Join(TargetWarnings(preset(name), shop, true /* hasAllStreams */), "; ")
		if (got == "") != (want == "") || !strings.Contains(got, want) {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
	}

	if got := TargetWarnings(preset("consume:NOPE/x"), shop, false /* hasAllStreams */); got != nil {
		t.Errorf("with an incomplete list of streams: %q", got)
	}
}
