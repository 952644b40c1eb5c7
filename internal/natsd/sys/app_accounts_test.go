package sys

import (
	"encoding/json"
	"maps"
	"slices"
	"testing"
)

func FuzzAppAccountsIn(f *testing.F) {
	f.Add("ci:8:1:3:4:5 shop:1024:32:20:50:500")
	f.Add("SYS:1:1:1:1:1 a:1 b")
	f.Fuzz(func(t *testing.T, list string) {
		read := AppAccountsIn(map[string]string{AppAccountsKey: list})
		if again := AppAccountsIn(map[string]string{AppAccountsKey: read.String()}); read == nil || !maps.Equal(read, again) {
			t.Errorf("%q is read as %v, and then as %v", list, read, again)
		}
	})
}

// What a server says about application accounts never passes for the state of our streams.
func TestAppAccountsAreKeptApart(t *testing.T) {
	var j Jsz
	if err := json.Unmarshal([]byte(`{"account_details":[
		{"name":"BUS","stream_detail":[{"name":"ROOM_ops","state":{"messages":1}}]},
		{"name":"APP_shop","stream_detail":[{"name":"ROOM_ops","state":{"messages":7}},{"name":"SINGLE"}]}]}`), &j); err != nil {
		t.Fatal(err)
	}
	if got := j.Replicas(); len(got) != 1 || got["ROOM_ops"].Messages != 1 {
		t.Errorf("our replicas are %+v", got)
	}
	h := healthResponse{Errors: []healthError{
		{Type: "STREAM", Account: "APP_shop", Stream: "ROOM_ops", Error: "stream not found"},
		{Type: "CONSUMER", Account: "APP_shop", Stream: "ORDERS", Error: "consumer not found"},
		{Type: "ACCOUNT", Account: "APP_gone", Error: "account missing"},
		{Type: "STREAM", Account: "BUS", Stream: "ROOM_b", Error: "stream catching up"},
	}}
	if got, want := h.faults(), []StoreFault{{FaultCopying, "ROOM_b", "stream catching up"}}; !slices.Equal(got, want) {
		t.Errorf("our faults are %+v", got)
	}
	want := []StoreFault{{FaultUnknownAccount, "gone", "account missing"}, {FaultMissingStream, "shop/ROOM_ops", "stream not found"}}
	if got := h.appFaults(); !slices.Equal(got, want) {
		t.Errorf("the faults of the accounts are %+v", got)
	}
}
