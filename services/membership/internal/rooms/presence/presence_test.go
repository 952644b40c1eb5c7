package presence

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"unibus.internal/bus"
)

var start = time.Unix(1_000_000, 0)

func minute(n int) time.Time { return start.Add(time.Duration(n) * time.Minute) }

func surveyAt(n int, epoch string, connected ...string) *survey {
	s := &survey{began: minute(n), ended: minute(n), continuityID: epoch, connected: map[string]bool{}}
	for _, nkey := range connected {
		s.connected[nkey] = true
	}
	return s
}

// Only time between two complete surveys of the same processes counts as absence.
func TestAbsenceCountsOnlyObservedTime(t *testing.T) {
	for name, c := range map[string]struct {
		surveys []*survey
		minutes int
	}{
		"absent all the time":      {[]*survey{surveyAt(0, "a"), surveyAt(5, "a"), surveyAt(10, "a")}, 10},
		"connected":                {[]*survey{surveyAt(0, "a"), surveyAt(5, "a", "host")}, 0},
		"a lost disconnect event":  {[]*survey{surveyAt(0, "a", "host"), surveyAt(5, "a"), surveyAt(10, "a")}, 5},
		"its server has restarted": {[]*survey{surveyAt(0, "a", "host"), surveyAt(5, "b"), surveyAt(6, "b")}, 1},
		"a silent node":            {[]*survey{surveyAt(0, "a"), surveyAt(3, ""), surveyAt(6, ""), surveyAt(9, "a")}, 0},
		"an outage of days":        {[]*survey{surveyAt(0, "a"), surveyAt(2, "a"), surveyAt(5000, "b"), surveyAt(5001, "b")}, 3},
		"the clock jumps forward":  {[]*survey{surveyAt(0, "a"), surveyAt(5000, "a")}, 0},
		"the clock jumps back":     {[]*survey{surveyAt(0, "a"), surveyAt(5, "a"), surveyAt(0, "a"), surveyAt(5, "a")}, 5},
	} {
		tracker := &Tracker{last: &survey{}}
		for _, s := range c.surveys {
			tracker.recordSurvey(s)
		}
		if got := tracker.ledger.observedAfter(tracker.ledger.lastSeen("host")); got != time.Duration(c.minutes)*time.Minute {
			t.Errorf("%s: absent for %s, want %d minutes", name, got, c.minutes)
		}
	}
}

// A user is absent only if every node has responded, and none has the user.
func TestDecideAbsence(t *testing.T) {
	silent := surveyAt(0, "", "other")
	silent.unresponsive = []string{"n3"}
	for name, c := range map[string]struct {
		survey   *survey
		observed time.Duration
		absent   bool
		code     bus.Code
		state    bus.PresenceState
	}{
		"long enough":     {surveyAt(0, "a", "other"), time.Hour, true, "", bus.PresenceOffline},
		"too short":       {surveyAt(0, "a"), time.Hour - 1, false, "", bus.PresenceOffline},
		"connected":       {surveyAt(0, "a", "host"), time.Hour, false, "", bus.PresenceConnected},
		"a silent node":   {silent, time.Hour, false, bus.Unavailable, bus.PresenceUnknown},
		"no auth service": {surveyAt(0, ""), time.Hour, false, bus.Unavailable, bus.PresenceOffline},
	} {
		absent, err := decideAbsence(c.survey, "host", c.observed, time.Hour)
		if state := c.survey.stateOf("host"); absent != c.absent || bus.CodeOf(err) != c.code || state != c.state {
			t.Errorf("%s: got %v, %v, %s", name, absent, err, state)
		}
	}
}

// A peer gets 20,000 users in pages that fit into a message, then only the changes, and everything again from a new process.
func TestPeersFetchOnlyChanges(t *testing.T) {
	from, to := &Tracker{processID: "first"}, &ledger{}
	nkey := func(i int) string { return fmt.Sprintf("U%055d", i) }
	for i := range 20_000 {
		from.ledger.markSeen(nkey(i), minute(1))
	}
	from.ledger.addObservedPeriod(minute(0), minute(3))
	to.addObservedPeriod(minute(2), minute(4))
	fetch := func(c cursor) (sightings int, next cursor) {
		for _, page := range from.pagesAfter(c) {
			var received ledgerPage
			body, _ := json.Marshal(page)
			if err := json.Unmarshal(body, &received); err != nil || len(body) > 512<<10 {
				t.Fatalf("a page of %d bytes: %v", len(body), err)
			}
			if received.Cursor != nil {
				next = *received.Cursor
			} else if len(received.Observed) > 0 {
				t.Error("observed periods arrive before the last sightings")
			}
			sightings += len(received.Seen)
			to.merge(received.snapshot)
		}
		return sightings, next
	}
	all, c := fetch(cursor{})
	from.ledger.markSeen(nkey(7), minute(2))
	from.ledger.markSeen(nkey(8), minute(0))
	changed, c := fetch(c)
	from.processID = "second"
	again, _ := fetch(c)
	if all != 20_000 || changed != 1 || again != 20_000 {
		t.Errorf("fetched %d, %d and %d sightings", all, changed, again)
	}
	if seen, observed := to.lastSeen(nkey(7)), to.observedAfter(start); !seen.Equal(minute(2)) || observed != 4*time.Minute {
		t.Errorf("last seen %s, observed for %s", seen, observed)
	}
}

// The ledger survives a restart. A truncated file gives no observed time, which would make its missing users absent.
func TestLedgerFile(t *testing.T) {
	dir := t.TempDir()
	var saved, loaded, damaged ledger
	saved.markSeen("host", minute(1))
	saved.addObservedPeriod(minute(0), minute(3))
	if err := loaded.load(dir); err != nil {
		t.Fatal(err)
	}
	if err := saved.save(dir); err != nil {
		t.Fatal(err)
	}
	if err := loaded.load(dir); err != nil || loaded.observedAfter(loaded.lastSeen("host")) != 2*time.Minute {
		t.Errorf("loaded %v and %v: %v", loaded.seen, loaded.observed, err)
	}
	if err := os.Truncate(filepath.Join(dir, fileName), 60); err != nil {
		t.Fatal(err)
	}
	if err := damaged.load(dir); err == nil || damaged.observedAfter(start) != 0 {
		t.Errorf("a truncated file gives %v: %v", damaged.observed, err)
	}
}
