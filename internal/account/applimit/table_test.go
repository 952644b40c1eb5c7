package applimit

import (
	"encoding/json"
	"reflect"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/sys"
)

// Each field of the limits has a row under its name in JSON, and reaches the services through the servers' metadata.
func TestEachLimitIsComplete(t *testing.T) {
	if fields := reflect.TypeFor[bus.AppAccountLimits]().NumField(); fields != len(All()) {
		t.Errorf("bus.AppAccountLimits has %d fields, and All has %d rows", fields, len(All()))
	}
	for _, l := range All() {
		var set, decoded bus.AppAccountLimits
		l.Set(&set, 3<<20)
		if err := json.Unmarshal([]byte(`{"`+l.Key+`": 3145728}`), &decoded); err != nil || set != decoded || l.Get(set) != 3<<20 {
			t.Errorf("%s: the row sets %+v, and JSON sets %+v: %v", l.Key, set, decoded, err)
		}
		entry := sys.AppAccounts{"shop": set}.String()
		if sys.AppAccountsIn(map[string]string{sys.AppAccountsKey: entry})["shop"] != set {
			t.Errorf("%s is lost in the metadata %q: add it to listedLimits in package sys", l.Key, entry)
		}
		if l.Help == "" || l.Block == "" || l.Setting == "" || l.JWTClaim == "" {
			t.Errorf("%s needs Help, Block, Setting and Claim", l.Key)
		}
		if l.IsUsageMeasured && l.WhenExceeded == "" {
			t.Errorf("%s is measured, and so needs WhenExceeded", l.Key)
		}
	}
}

// A new limit changes nothing for an account that does not set it.
func TestReleasedFormsOfLimits(t *testing.T) {
	const entry = "shop:1024:32:20:250:500"
	if got := (sys.AppAccounts{"shop": Defaults()}).String(); got != entry {
		t.Errorf("the metadata is %q: a new limit must have no default", got)
	}
	for text, want := range map[string]bus.AppAccountLimits{
		entry:                        Defaults(),
		entry + ":0:0:0:0:0:0:later": Defaults(),
		"shop:1024:32:20:250":        {},
		"shop:1024:32:x:250:500":     {},
	} {
		if got := sys.AppAccountsIn(map[string]string{sys.AppAccountsKey: text})["shop"]; got != want {
			t.Errorf("%s is read as %+v", text, got)
		}
	}
	const want = `{"disk":1073741824,"memory":134217728,"streams":20,"consumers":250,"connections":500}`
	if got, err := json.Marshal(ForNewAccount()); err != nil || string(got) != want {
		t.Errorf("the JSON is %s, %v: a new field needs omitempty", got, err)
	}
}

func TestLackingNamesOnlyLimitsThatAreTooLow(t *testing.T) {
	limits := jsapi.AccountLimits{Disk: 1 << 20, Memory: -1, Streams: 2, Consumers: 3}
	needed := jsapi.AccountLimits{Disk: 1<<20 + 1, Memory: 1 << 30, Streams: 2, Consumers: 4}
	advised := jsapi.AccountLimits{Disk: 5<<20 + 1, Memory: 1 << 30, Streams: 9, Consumers: 4}
	if got := strings.Join(Lacking(limits, needed, advised), " "); got != "disk=6MB consumers=4" {
		t.Error(got)
	}
}
