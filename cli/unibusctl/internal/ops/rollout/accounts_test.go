package rollout

import (
	"testing"

	"unibus.internal/bus"
)

// An account is removable only if every server has said that it has no streams.
func TestRemovableAccounts(t *testing.T) {
	shopWith := func(streams ...bus.AppStream) bus.AppAccountList {
		return bus.AppAccountList{Accounts: []bus.AppAccountInfo{{Name: "shop", Streams: streams}}}
	}
	orders := bus.AppStream{Account: "shop", Name: "ORDERS", Nodes: []string{"n2"}}
	silent := shopWith()
	silent.Missing = []string{"n3"}
	for name, c := range map[string]struct {
		kept    []bus.AppAccount
		running bus.AppAccountList
		want    bus.Code
	}{
		"empty":                    {nil, shopWith(), ""},
		"a stream on another node": {nil, shopWith(orders), bus.Conflict},
		"a silent node":            {nil, silent, bus.Unavailable},
		"kept":                     {[]bus.AppAccount{"shop"}, shopWith(orders), ""},
		"kept, a silent node":      {[]bus.AppAccount{"shop"}, silent, ""},
	} {
		if err := checkRemovable("n1", c.kept, c.running); (err == nil) != (c.want == "") || (err != nil && bus.CodeOf(err) != c.want) {
			t.Errorf("%s: %v", name, err)
		}
	}
}
