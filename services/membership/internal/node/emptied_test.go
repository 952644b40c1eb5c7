package node

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/appstream"
)

// A stream is reported only if it was a single-replica memory stream before the restart. It is audited once, and listed for an hour.
func TestOnlyEmptiedStreamsAreReported(t *testing.T) {
	type replica = appstream.Replica
	before, after := testStart.Add(-time.Minute), testStart.Add(time.Second)
	for name, tt := range map[string]struct {
		edit func(*replica)
		want int
	}{
		"emptied":                   {func(*replica) {}, 1},
		"emptied and written again": {func(r *replica) { r.Messages, r.OldestAt = 3, after }, 1},
		"on disk":                   {func(r *replica) { r.Memory = false }, 0},
		"scaled down later":         {func(r *replica) { r.SingleReplica = false }, 0},
		"created after the restart": {func(r *replica) { r.Created = after }, 0},
		"moved here with messages":  {func(r *replica) { r.Messages, r.OldestAt = 3, before }, 0},
	} {
		t.Run(name, func(t *testing.T) {
			now, audited := after, 0
			w := emptiedWatch{serverID: "A", startedAt: testStart, wasEmptied: map[string]bool{}, cfg: Config{
				Log: slog.New(slog.DiscardHandler), Now: func() time.Time { return now }, Audit: func(bus.AuditEntry) { audited++ },
			}}
			apps := &appCollector{lastPollSucceeded: true, replicas: []replica{
				{Account: "shop", Name: "CACHE", Memory: true, SingleReplica: true, Created: before},
			}}
			tt.edit(&apps.replicas[0])
			w.check(t.Context(), "A", apps)

			apps.replicas[0].SingleReplica = true
			now = testStart.Add(59 * time.Minute)
			got := w.check(t.Context(), "A", apps)
			if len(got) != tt.want || audited != tt.want {
				t.Fatalf("warnings %v and %d audit entries, want %d of each", got, audited, tt.want)
			}
			if tt.want > 0 && !strings.Contains(got[0].What, "shop/CACHE") {
				t.Errorf("%q does not name the stream", got[0].What)
			}

			now = testStart.Add(time.Hour)
			if got := w.check(t.Context(), "A", apps); len(got) > 0 {
				t.Errorf("after an hour: %v", got)
			}
		})
	}
}
