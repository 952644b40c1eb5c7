package backup

import (
	"encoding/json"
	"fmt"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/data/streamio"
)

// A restored work queue continues after each of its mirrors, in whichever account that is, and after no other stream.
func TestQueueContinuesAfterItsMirrors(t *testing.T) {
	share := bus.AppShare{Kind: bus.ShareConsumer, From: "shop", To: "stats"}
	external := `{"name":"TASKS","external":{"api":"` + share.APIPrefix() + `"}}`
	for name, c := range map[string]struct {
		account             bus.AppAccount // of the mirror
		origin              string
		messages            uint64
		wantFirst, wantLast uint64
	}{
		"in its account":             {"shop", `{"name":"TASKS"}`, 2, 1, 5},
		"an empty queue":             {"shop", `{"name":"TASKS"}`, 0, 6, 5},
		"through a share":            {"stats", external, 2, 1, 5},
		"of another stream":          {"shop", `{"name":"OTHER"}`, 2, 1, 2},
		"of a namesake":              {"stats", `{"name":"TASKS"}`, 2, 1, 2},
		"of a third account's queue": {"stats", `{"name":"TASKS","external":{"api":"elsewhere"}}`, 2, 1, 2},
	} {
		mirror := &savedStream{}
		mirror.LastSeq = 5
		if err := json.Unmarshal([]byte(c.origin), &mirror.settings.Mirror); err != nil {
			t.Fatal(err)
		}
		queue := &savedStream{}
		queue.settings.Retention = "workqueue"
		mirrors := &AccountContents{Account: c.account, Shares: []bus.AppShare{share}, saved: []*savedStream{mirror}}
		w := &StreamReport{Account: "shop", saved: queue}
		r := &accountRestorer{backup: &Restorable{}}
		r.backup.accounts = []*AccountContents{mirrors}
		w.Stream = "TASKS"
		w.Messages = c.messages
		w.FirstSeq = 1
		w.LastSeq = 2
		r.skipUsedSequences(w)
		if w.FirstSeq != c.wantFirst || w.LastSeq != c.wantLast {
			t.Errorf("%s: the queue goes from %d to %d, want %d to %d", name, w.FirstSeq, w.LastSeq, c.wantFirst, c.wantLast)
		}
	}
}

// A source keeps its position only if its origin is the stream that the backup has.
func TestOnlyARestoredOriginIsTrusted(t *testing.T) {
	report := func(account bus.AppAccount, name, action string) *StreamReport {
		r := &StreamReport{Account: account, Action: action, saved: &savedStream{}}
		r.Stream, r.LastSeq, r.saved.settings.Retention = name, 9, "limits"
		return r
	}
	r := &accountRestorer{backup: &Restorable{}, reports: []*StreamReport{
		report("shop", "NEW", ActionWrite), report("shop", "SAME", ActionSame), report("shop", "OTHER", ActionSkip), report("ci", "CI", ActionWrite),
	}}
	for position, want := range map[string]bool{"NEW 9": true, "SAME 1": true, "NEW 10": false, "OTHER 1": false, "CI 1": false} {
		var p streamio.SourcePosition
		if _, err := fmt.Sscan(position, &p.Name, &p.Reached); err != nil || r.isRestoredOrigin("shop", p) != want {
			t.Errorf("%s: trusted should be %t: %v", position, want, err)
		}
	}
}
