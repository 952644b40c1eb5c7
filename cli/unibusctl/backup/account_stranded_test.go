package backup

import (
	"testing"
	"time"
)

// Only the stream that the upload itself has made, and that cannot have taken a message, may be deleted.
func TestOnlyAnUploadsOwnStreamIsStranded(t *testing.T) {
	const uploadAge = 20 * time.Second
	began := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	for name, c := range map[string]struct {
		change     func(*streamInfo)
		isStranded bool
	}{
		"given to a dead node": {func(*streamInfo) {}, true},
		"made earlier":         {func(s *streamInfo) { s.Created = began.Add(-time.Minute) }, false},
		"of an unknown age":    {func(s *streamInfo) { s.Now = time.Time{} }, false},
		"with a leader":        {func(s *streamInfo) { s.Cluster.Leader = "n1" }, false},
		"with a message":       {func(s *streamInfo) { s.State.LastSeq = 1 }, false},
		"with one replica":     {func(s *streamInfo) { s.Cluster.Replicas = nil }, false},
	} {
		s := streamInfo{Created: began, Now: began.Add(uploadAge)}
		s.Cluster.Replicas = []followerInfo{{Node: "n2"}, {Node: "n3"}}
		c.change(&s)
		if got := s.isStranded(uploadAge); got != c.isStranded {
			t.Errorf("%s: stranded is %v", name, got)
		}
	}
}
