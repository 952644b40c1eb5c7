package connreport

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
)

// Strangers from any number of addresses leave room for the refusals of users, and a batch fits into one message.
func TestFloodOfRefusalsIsBounded(t *testing.T) {
	var r Reporter
	for i := range 10_000 {
		r.NoteRefusal(Refusal{Reason: "anonymous", Address: fmt.Sprint("2001:db8::", i)})
		r.NoteRefusal(Refusal{User: "U1", Reason: "revoked", Address: fmt.Sprint("2001:db8::", i)})
	}
	for i := range 10_000 {
		r.NoteRefusal(Refusal{User: fmt.Sprintf("U%055d", i), Reason: "revoked", Client: strings.Repeat("\x00", 64)})
		r.NoteClosing(Closing{Server: strings.Repeat("N", 56), CID: uint64(i), Reason: "token_ended"})
	}
	batch := r.Take()
	counts := map[string]int{}
	for _, refusal := range batch.Refusals {
		counts[refusal.User] += refusal.Count
	}
	if counts["U1"] != 10_000 || counts[""] > 50 || len(counts) < 400 {
		t.Errorf("%d refusals of the first user, %d of strangers, %d users", counts["U1"], counts[""], len(counts))
	}
	if data, _ := json.Marshal(batch); len(data) > 900<<10 {
		t.Errorf("a batch has %d bytes", len(data))
	}
	if rest := r.Take(); len(rest.Refusals)+len(rest.Closings) > 0 {
		t.Error("a batch is taken twice")
	}
}
