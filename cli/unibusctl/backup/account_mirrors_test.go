package backup

import (
	"encoding/json"
	"testing"

	"unibus.internal/bus"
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
		w := &streamWriter{StreamReport: &StreamReport{Account: "shop", saved: queue}, restorer: &accountRestorer{}}
		w.restorer.backup = &Restorable{}
		w.restorer.backup.accounts = []*AccountContents{mirrors}
		w.Stream = "TASKS"
		w.Messages = c.messages
		w.FirstSeq = 1
		w.LastSeq = 2
		w.continueAfterMirrors()
		if w.FirstSeq != c.wantFirst || w.LastSeq != c.wantLast {
			t.Errorf("%s: the queue goes from %d to %d, want %d to %d", name, w.FirstSeq, w.LastSeq, c.wantFirst, c.wantLast)
		}
	}
}
