package bus

import (
	"fmt"
	"strings"
	"testing"
)

func TestReadOnlyRightsWith(t *testing.T) {
	allow := func(pattern string) SubjectPatterns { return SubjectPatterns{Allow: []string{pattern}} }
	for want, extra := range map[string]AccountRights{
		"read-only, private inbox _INBOX.ann":                           {},
		"read-only, preset read-bucket:carts, private inbox _INBOX.ann": {Presets: []Preset{"read-bucket:carts", ReadAllStreams}},
		"read-only, allow subscribe orders.>, private inbox _INBOX.ann": {Subscribe: allow("orders.>")},
	} {
		r, err := ReadOnlyRightsWith(extra)
		if got := r.For("ann").String(); err != nil || got != want {
			t.Errorf("got %q and %v, want %q", got, err, want)
		}
		cut, _ := r.CutReadOnly()
		if again, _ := ReadOnlyRightsWith(cut); !again.Equal(r) {
			t.Errorf("%s has become %s", r, again)
		}
	}
	for want, extra := range map[string]AccountRights{
		"write-bucket:carts": {Presets: []Preset{"write-bucket:carts"}},
		"consume:JOBS/a":     {Presets: []Preset{"consume:JOBS/a"}},
		"to publish":         {Publish: allow("orders.>")},
		"to send responses":  {Responses: NewResponses(0, 0)},
		"queue group":        {Subscribe: allow("jobs workers")},
		"inboxes of others":  {Subscribe: allow(">")},
	} {
		if _, err := ReadOnlyRightsWith(extra); CodeOf(err) != Invalid || !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: %v", want, err)
		}
	}
	widened := ReadOnlyRights()
	widened.Publish = allow("orders.>")
	if widened.IsReadOnly() || strings.Contains(widened.String(), "read-only") {
		t.Errorf("a user who can publish is described as %s", widened)
	}
}

func TestMayInspectStreams(t *testing.T) {
	for deny, want := range map[string]bool{
		"$JS.API.STREAM.MSG.GET.PAY": true, "$JS.API.STREAM.LIST": false, "$JS.API.*.*.PAY": false, ">": false,
	} {
		r := ReadOnlyRights()
		r.Publish.Deny = []string{deny}
		if r.MayInspectStreams() != want {
			t.Errorf("read-only with %s denied: want %t", deny, want)
		}
	}
	if (AccountRights{Mode: AccountPatterns, Presets: []Preset{"read-stream:ORDERS"}}).MayInspectStreams() {
		t.Error("a reader of one stream sees the statistics of all")
	}
}
