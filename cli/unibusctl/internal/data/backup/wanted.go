package backup

import (
	"cmp"
	"fmt"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/term"
)

// Wanted is what somebody needs from a backup: a room, an account or one of its streams. The zero value is everything.
type Wanted struct {
	Room    bus.RoomID
	Account bus.AppAccount
	Stream  string
}

// Lacks says why the backup cannot give all that is wanted, or returns "".
func (r *Restorable) Lacks(w Wanted) string {
	if w.Room != "" {
		if _, err := r.roomContents(w.Room); err != nil {
			return fmt.Sprintf("it has no messages and no files of room %s", w.Room)
		}
		return ""
	}
	if failed := r.failedParts(w); len(failed) > 0 {
		return "it is incomplete, and lacks " + term.JoinFirst(failed, 3, len(failed))
	}
	if w.Account == "" {
		return ""
	}
	selected, err := r.selectStreams(w.Account, w.Stream)
	if err != nil {
		return fmt.Sprintf("it has no %s of account %s", strings.TrimSpace("stream "+w.Stream), w.Account)
	}
	for _, s := range selected.saved { // a repeated restore must find the backup with which it has begun
		if s.settings.Metadata[unfinishedKey] != "" {
			return fmt.Sprintf("stream %s was being restored at that time", s.Stream)
		}
	}
	return ""
}

func (r *Restorable) failedParts(w Wanted) (parts []string) {
	for _, a := range r.accounts {
		for _, o := range a.Omitted {
			isOtherAccount := w.Account != "" && w.Account != a.Account
			isOtherStream := w.Stream != "" && o.Stream != "" && w.Stream != o.Stream
			if o.Failed && !isOtherAccount && !isOtherStream {
				parts = append(parts, o.Describe(a.Account))
			}
		}
	}
	return parts
}

// Count says how much the backup has of what is wanted.
func (r *Restorable) Count(w Wanted) string {
	if room, err := r.roomContents(w.Room); err == nil {
		return fmt.Sprintf("room %s with %s and %s", w.Room, term.Pluralize(int(room.Messages), "message"), term.Pluralize(room.Files, "file"))
	}
	selected, err := r.selectStreams(w.Account, w.Stream)
	if err != nil {
		return cmp.Or(r.SummarizeContents(), "no messages or files")
	}
	var counts []string
	for _, s := range selected.Streams {
		counts = append(counts, fmt.Sprintf("%s with %s and %s", s.Stream, term.Pluralize(int(s.Messages), "message"), term.Pluralize(s.Consumers, "consumer")))
	}
	return term.JoinFirst(counts, 5, len(counts))
}
