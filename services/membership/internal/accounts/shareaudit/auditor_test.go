package shareaudit

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
)

// site is a record and an audit log in memory.
type site struct {
	now         time.Time
	record      Record
	log         []string
	isFull      bool
	isAuditDown bool
}

func (s *site) Load(context.Context) (Record, error) { return s.record, nil }

func (s *site) Save(_ context.Context, shares []bus.AppShare, revision uint64) error {
	if s.isFull || revision != s.record.Revision {
		return errors.New("refused")
	}
	s.record = Record{shares, revision + 1, s.now}
	return nil
}

func (s *site) newAuditor() *Auditor {
	return &Auditor{Store: s, Audit: func(_ context.Context, e bus.AuditEntry) error {
		if s.isAuditDown {
			return errors.New("no quorum")
		}
		s.log = append(s.log, e.Action+" "+strings.TrimPrefix(e.Detail, "from=a to=b subjects="))
		return nil
	}}
}

func TestEachChangeIsAuditedOnce(t *testing.T) {
	s := &site{now: time.Unix(1e9, 0)}
	a := s.newAuditor()
	check := func(what, subjects string, isComplete bool, want string) {
		t.Helper()
		var running []bus.AppShare
		for subject := range strings.FieldsSeq(subjects) {
			running = append(running, bus.AppShare{From: "a", To: "b", Kind: bus.ShareSubjects, Subject: subject})
		}
		s.log = nil
		err := a.Check(t.Context(), running, isComplete, s.now)
		if got := strings.Join(s.log, ", "); got != want || (err != nil) != (s.isFull || s.isAuditDown) {
			t.Errorf("%s: %q (%v), want %q", what, got, err, want)
		}
	}
	check("no shares", "", true, "")
	check("new shares while a node is down", "x y", false, "share.add x, share.add y")
	check("no change", "x y", true, "")
	a = s.newAuditor()
	check("another node takes over", "x y", true, "")
	check("a silent server may still have it", "y", false, "")
	check("all servers lack it", "y", true, "share.remove x")
	s.isAuditDown = true
	check("the audit log is down", "y z", true, "")
	s.isAuditDown, s.isFull = false, true
	check("the bucket is full", "y z", true, "share.add z")
	check("it stays full", "y z", true, "")
	s.isFull = false
	check("it has room again", "y z", true, "")
	s.now = s.now.Add(refreshInterval)
	check("a day later", "y z", true, "")
	if len(s.record.Shares) != 2 || !s.record.StoredAt.Equal(s.now) {
		t.Errorf("the record would expire: %+v", s.record)
	}
}
