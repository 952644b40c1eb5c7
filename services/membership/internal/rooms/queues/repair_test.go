package queues

import (
	"bytes"
	"crypto/ed25519"
	"fmt"
	"reflect"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/bus/wire/wildcard"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

func TestIsRemovable(t *testing.T) {
	queues := []queueCoverage{
		{"a", []string{"store.r.*.a", "store.r.*.both", retryFilter("r", "a")}, rangeOf(1, 20)},
		{"b", []string{"store.r.*.both", "store.r.*.unibus.dead.a.*"}, rangeOf(1, 10)},
	}
	for _, c := range []struct {
		subject string
		seq     uint64
		want    bool
	}{
		{"store.r.UALICE.a", 20, true},
		{"store.r.UALICE.a", 21, false},
		{"store.r.UALICE.both", 10, true},
		{"store.r.UALICE.both", 11, false},
		{"store.r.UALICE.untaken", 1, false},
		{"store.r.UALICE.unibus.discarded.a.1", 2, false},
		{systemSubject("r", "unibus.dead.a.1"), 2, false},
		{systemSubject("r", "unibus.retry.a.1"), 3, true},
		{systemSubject("r", "unibus.retry.a.1"), 21, false},
		{systemSubject("r", "unibus.retry.deleted.1"), 3, false},
		{systemSubject("r", "unibus.discarded.a.1"), 3, true},
	} {
		if got := isRemovable("r", c.subject, c.seq, queues); got != c.want {
			t.Errorf("%s at %d: got %t", c.subject, c.seq, got)
		}
	}
}

func TestJudgeRetry(t *testing.T) {
	room := bus.Room{Hidden: "7"}
	for name, c := range map[string]struct {
		seq     uint64
		omitted string
		status  bus.Status
		want    string
	}{
		"an active sender":    {1, "", bus.Active, "|"},
		"a suspended sender":  {1, "", bus.Suspended, "|"},
		"a revoked sender":    {1, "", bus.Revoked, "|its sender ann is revoked"},
		"an unknown sender":   {1, "", "", "|its sender is unknown"},
		"without its headers": {1, "headers", bus.Active, "|its headers were too many for a dead letter"},
		"without its payload": {1, "payload", bus.Active, "its payload was too large for a dead letter|"},
		"a deleted job":       {7, "", bus.Active, "somebody has deleted it|"},
	} {
		l := deadLetter{stream.Message{Header: nats.Header{protocol.DeadLetterOmittedHeader: {c.omitted}}}, origin{jobSeq: c.seq}, 9}
		if refusal, doubt := checkRetry(room, l, record.User{Handle: "ann", Status: c.status}); refusal+"|"+doubt != c.want {
			t.Errorf("%s: got %q and %q", name, refusal, doubt)
		}
	}
}

// A member's job cannot claim another origin, and a retry that fails again keeps its own.
func TestOriginOf(t *testing.T) {
	ann, bob := userKey(1), userKey(2)
	header := nats.Header{protocol.DeadLetterSeqHeader: {"3"}, protocol.DeadLetterTopicHeader: {"mail"}, protocol.DeadLetterSenderHeader: {ann.NKey()}}
	for sender, want := range map[bus.UserKey]origin{bus.SystemKey(): {3, "mail", ann}, bob: {9, "unibus.retry.jobs.5", bob}} {
		m := stream.Message{Subject: protocol.StoreSubject("r", sender, "unibus.retry.jobs.5"), Sequence: 9, Header: header}
		if got := originOf("r", m); got != want {
			t.Errorf("got %+v, want %+v", got, want)
		}
	}
}

// A client gets back the filters that it has sent, in their form.
func TestRetryFilterIsHidden(t *testing.T) {
	for _, own := range []Filters{
		{Subject: "store.r.*.a", Metadata: map[string]string{"team": "x"}},
		{Subjects: []string{"store.r.*.a"}},
		{Subjects: []string{"store.r.*.b", "store.r.*.a"}},
	} {
		stored := own.WithRetries("r", "jobs")
		if !matchesAny(stored.Subjects, systemSubject("r", "unibus.retry.jobs.1")) || stored.Subject != "" {
			t.Errorf("%+v takes no retries", stored)
		}
		if got := stored.WithoutRetries("r", "jobs"); !reflect.DeepEqual(got, own) {
			t.Errorf("got %+v, want %+v", got, own)
		}
	}
}

// The terms count each subject once, however the filters overlap.
func TestCountTerms(t *testing.T) {
	filters := strings.Fields("a.* *.x *.*.y a.b.> c")
	terms, ok := countTerms(filters)
	for subject := range strings.FieldsSeq("a.x a.y b.x b.y a.b.y a.b.z.y a.c.y c d") {
		count := int64(0)
		for term, factor := range terms {
			if wildcard.Overlaps(term, subject) {
				count += factor
			}
		}
		if isJob := matchesAny(filters, subject); !ok || (count == 1) != isJob || (count == 0) == isJob {
			t.Errorf("%s counts %d times in %v", subject, count, terms)
		}
	}
	var crossing []string
	for i := range 8 {
		crossing = append(crossing, fmt.Sprint("store.r.*.t.", strings.Repeat("*.", i), "x", strings.Repeat(".*", 8-i)))
	}
	if err := CheckConfig("r", "shared-jobs", crossing, 5); bus.CodeOf(err) != bus.Invalid {
		t.Errorf("filters with 255 intersections: %v", err)
	}
}

// userKey returns a valid key.
func userKey(seed byte) bus.UserKey {
	return bus.UserKey(ed25519.NewKeyFromSeed(bytes.Repeat([]byte{seed}, ed25519.SeedSize)).Public().(ed25519.PublicKey))
}
