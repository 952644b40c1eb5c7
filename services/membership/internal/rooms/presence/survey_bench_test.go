package presence

import (
	"encoding/json"
	"fmt"
	"testing"
)

// BenchmarkSurvey measures a node's own work in one survey with 20,000 connected users: it records them, exchanges them with
// two peers, and saves the file. The servers' lists are not included.
func BenchmarkSurvey(b *testing.B) {
	var nkeys []string
	for i := range 20_000 {
		nkeys = append(nkeys, fmt.Sprintf("U%055d", i))
	}
	tracker, dir, n := &Tracker{last: &survey{}}, b.TempDir(), 0
	for b.Loop() {
		n++
		tracker.recordSurvey(surveyAt(n, "a", nkeys...))
		for range 2 {
			for _, page := range tracker.pagesAfter(cursor{}) {
				var received ledgerPage
				if body, _ := json.Marshal(page); json.Unmarshal(body, &received) != nil {
					b.Fatal("a page is unreadable")
				}
				tracker.ledger.merge(received.snapshot)
			}
		}
		if err := tracker.ledger.save(dir); err != nil {
			b.Fatal(err)
		}
	}
}
