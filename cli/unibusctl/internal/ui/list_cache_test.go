package ui

import (
	"errors"
	"testing"
	"time"

	"unibus.internal/bus"
)

func refreshAt(revisions bus.Revisions) *refresh {
	return &refresh{revisions: func() bus.Revisions { return revisions }}
}

func TestListIsReadOnlyWhenItMayHaveChanged(t *testing.T) {
	first := bus.Revisions{Access: "a", Audit: "1", Connections: "c"}
	afterAction := refreshAt(first)
	afterAction.followsAction = true

	for name, tt := range map[string]struct {
		on       triggers
		next     *refresh
		isPaused bool
		wantRead bool
	}{
		"nothing changed":          {on: onAccess | onAudit | onConnections, next: refreshAt(first)},
		"other data changed":       {on: onAccess, next: refreshAt(bus.Revisions{Access: "a", Audit: "2", Connections: "d"})},
		"access changed":           {on: onAccess, next: refreshAt(bus.Revisions{Access: "b"}), isPaused: true, wantRead: true},
		"the audit log grew":       {on: onAudit, next: refreshAt(bus.Revisions{Audit: "2"}), wantRead: true},
		"a login":                  {on: onConnections, next: refreshAt(bus.Revisions{Connections: "d"}), wantRead: true},
		"a login during the pause": {on: onConnections, next: refreshAt(bus.Revisions{Connections: "d"}), isPaused: true},
		"the user's own change":    {on: onAudit, next: afterAction, isPaused: true, wantRead: true},
	} {
		var list cachedList[string]
		_, _ = list.get(refreshAt(first), tt.on, func() (string, error) { return "old", nil })
		list.pauseUntil = time.Time{}
		if tt.isPaused {
			list.pauseUntil = time.Now().Add(time.Hour)
		}
		if got, _ := list.get(tt.next, tt.on, func() (string, error) { return "new", nil }); (got == "new") != tt.wantRead {
			t.Errorf("%s: got the %s list", name, got)
		}
	}
}

// A node of an earlier release has no marks, which must not count as "unchanged".
func TestListWithoutMarksIsAlwaysRead(t *testing.T) {
	var list cachedList[int]
	for want := range 3 {
		if got, _ := list.get(refreshAt(bus.Revisions{}), onAccess, func() (int, error) { return want, nil }); got != want {
			t.Errorf("got list %d instead of %d", got, want)
		}
	}
}

func TestFailedListIsNeitherHiddenNorKept(t *testing.T) {
	var list cachedList[string]
	_, _ = list.get(refreshAt(bus.Revisions{Access: "a"}), onAccess, func() (string, error) { return "old", nil })

	changed := refreshAt(bus.Revisions{Access: "b"})
	if got, err := list.get(changed, onAccess, func() (string, error) { return "", errors.New("no quorum") }); got != "" || err == nil {
		t.Errorf("after a failure: %q, %v", got, err)
	}
	if got, err := list.get(changed, onAccess, func() (string, error) { return "new", nil }); got != "new" || err != nil {
		t.Errorf("after the recovery: %q, %v", got, err)
	}
}
