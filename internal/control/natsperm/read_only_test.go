package natsperm

import (
	"testing"

	"unibus.internal/bus"
)

func TestReadStreamPreset(t *testing.T) {
	all := ForCredential(bus.ReadOnlyRights().For("ann"))
	one := ForCredential(bus.AccountRights{Mode: bus.AccountPatterns, Presets: []bus.Preset{"read-stream:ORDERS"}})
	for endpoint, want := range map[string][2]bool{ // with all streams, and with only ORDERS
		"INFO": {true, true}, "STREAM.NAMES": {true, true}, "STREAM.LIST": {true, false},
		"STREAM.INFO.ORDERS": {true, true}, "STREAM.INFO.PAY": {true, false},
		"STREAM.MSG.GET.ORDERS": {true, true}, "STREAM.MSG.GET.PAY": {true, false},
		"DIRECT.GET.ORDERS": {true, true}, "DIRECT.GET.ORDERS.orders.new": {true, true}, "DIRECT.GET.PAY.pay.a": {true, false},
		"CONSUMER.NAMES.ORDERS": {true, true}, "CONSUMER.LIST.ORDERS": {true, true}, "CONSUMER.INFO.ORDERS.new": {true, true},
		"CONSUMER.INFO.PAY.export": {true, false},

		"CONSUMER.CREATE.ORDERS": {}, "CONSUMER.CREATE.ORDERS.new": {}, "CONSUMER.DURABLE.CREATE.ORDERS.new": {},
		"CONSUMER.MSG.NEXT.ORDERS.new": {}, "CONSUMER.DELETE.ORDERS.new": {}, "STREAM.MSG.DELETE.ORDERS": {},
		"STREAM.PURGE.ORDERS": {}, "STREAM.DELETE.ORDERS": {}, "STREAM.UPDATE.ORDERS": {}, "STREAM.SNAPSHOT.ORDERS": {},
	} {
		use := bus.SubjectUse{Publish: true, Subject: "$JS.API." + endpoint}
		if got := [2]bool{Decide(all, use).Allowed, Decide(one, use).Allowed}; got != want {
			t.Errorf("%s: allowed is %v, want %v", endpoint, got, want)
		}
	}
	for _, invalid := range []string{"read-stream", "read-stream:>", "read-stream:A.B", "read-stream:A*", "read-stream:A/b"} {
		if _, err := bus.ParsePreset(invalid); bus.CodeOf(err) != bus.Invalid {
			t.Errorf("%s: %v", invalid, err)
		}
	}
}
