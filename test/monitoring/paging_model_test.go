package monitoring

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/test/external"
)

// pagingModel says who must be rung for what, and by when. It knows only what the night's script has done, and what
// the guides promise. It shares no code with the pager, and never reads the room.
type pagingModel struct {
	wait     time.Duration // between two steps
	slack    time.Duration // allowed for a busy machine
	duties   []duty
	episodes []*episode
}

// duty says who is paged from a time on.
type duty struct {
	from              time.Time
	onCall, everybody []string
}

// episode is one outage.
type episode struct {
	marks     []string      // a notification about it has all these texts
	start     time.Time     // when it began
	delay     time.Duration // how long Alertmanager or a failover may hold it back
	takeover  time.Duration // how long a failover may hold back its second step
	loudness  loudness
	ackedAt   time.Time
	deletedAt time.Time
}

type loudness int

const (
	loud   loudness = iota
	silent          // below the threshold
	muted           // silenced or inhibited
)

func (m *pagingModel) begin(l loudness, delay time.Duration, marks ...string) *episode {
	e := &episode{marks: marks, start: time.Now(), delay: delay, loudness: l}
	m.episodes = append(m.episodes, e)
	return e
}

func (m *pagingModel) dutyAt(at time.Time) (d duty) {
	for _, one := range m.duties {
		if !one.from.After(at) {
			d = one
		}
	}
	return d
}

func (e *episode) isIn(n external.Notification) bool {
	return !n.At.Before(e.start) && !slices.ContainsFunc(e.marks, func(mark string) bool { return !strings.Contains(n.Message, mark) })
}

// check returns the broken promises, given all that each phone has received, and how many pages were due.
func (m *pagingModel) check(phones map[string][]external.Notification) (broken []string, due int) {
	for _, e := range m.episodes {
		fail := func(format string, args ...any) {
			broken = append(broken, fmt.Sprintf("%q: ", e.marks)+fmt.Sprintf(format, args...))
		}
		// demand checks that people are told by a deadline, unless somebody acknowledged before it could be missed.
		demand := func(people []string, deadline time.Time, isExcused bool) (first time.Time) {
			for _, who := range people {
				i := slices.IndexFunc(phones[who], func(n external.Notification) bool { return e.isIn(n) && n.Sounds == (e.loudness == loud) })
				if i < 0 && isExcused {
					continue
				}
				if due++; i < 0 {
					fail("%s is never told", who)
				} else if first = phones[who][i].At; first.After(deadline) {
					fail("%s is told %s too late", who, first.Sub(deadline))
				}
			}
			return first
		}
		d := m.dutyAt(e.start)
		if e.loudness != muted {
			first := demand(d.onCall, e.start.Add(e.delay+m.slack), false)
			if deadline := first.Add(m.wait + e.takeover + m.slack); e.loudness == loud {
				end := e.ackedAt
				if !e.deletedAt.IsZero() {
					end = e.deletedAt
				}
				demand(d.everybody, deadline, !end.IsZero() && end.Before(deadline))
			}
		}
		for who, all := range phones {
			for _, n := range all {
				switch {
				case !e.isIn(n):
				case e.loudness == muted:
					fail("%s is told of a muted alert", who)
				case !slices.Contains(m.dutyAt(n.At).everybody, who):
					fail("%s is not paged at %s, and gets %q", who, n.At, n.Message)
				case e.loudness == silent && (n.Sounds || !slices.Contains(m.dutyAt(n.At).onCall, who)):
					fail("it rings or escalates for %s", who)
				case !e.deletedAt.IsZero() && n.At.After(e.deletedAt.Add(m.slack)):
					fail("%s gets deleted text", who)
				case n.Sounds && !e.ackedAt.IsZero() && n.At.After(e.ackedAt.Add(m.slack)) && !m.hasLaterEpisode(e, n):
					fail("it rings for %s after the acknowledgement", who)
				}
			}
		}
	}
	return broken, due
}

// hasLaterEpisode reports whether a notification is about a later outage of the same alert.
func (m *pagingModel) hasLaterEpisode(e *episode, n external.Notification) bool {
	return slices.ContainsFunc(m.episodes, func(later *episode) bool {
		return later.start.After(e.start) && slices.Equal(later.marks, e.marks) && later.isIn(n)
	})
}
