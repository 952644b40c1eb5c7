package backup

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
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

// FindSimilar returns the room, account or stream of the backup that may be meant by a name that it lacks, or "".
func (r *Restorable) FindSimilar(w Wanted) string {
	var names []string
	i := slices.IndexFunc(r.accounts, func(a *AccountContents) bool { return a.Account == w.Account })
	switch {
	case w.Room != "":
		for _, room := range r.snap.UnpurgedRooms() {
			names = append(names, string(room.ID))
		}
		return findMistyped(string(w.Room), names)
	case i < 0:
		for _, a := range r.accounts {
			names = append(names, string(a.Account))
		}
		return findMistyped(string(w.Account), names)
	case len(r.failedParts(w)) > 0: // the name may be right
		return ""
	}
	for _, s := range r.accounts[i].saved {
		names = append(names, s.Stream)
	}
	return findMistyped(w.Stream, names)
}

var notDigitPattern = regexp.MustCompile(`\D`)

// findMistyped also knows the streams of buckets. A name with another number is a sibling, and no typing error.
func findMistyped(word string, names []string) string {
	if word == "" || slices.Contains(names, word) {
		return ""
	}
	for _, prefix := range []string{"", "KV_", "OBJ_"} {
		if i := slices.IndexFunc(names, func(name string) bool { return strings.EqualFold(name, prefix+word) }); i >= 0 {
			return names[i]
		}
	}
	hasOtherNumber := func(name string) bool {
		return notDigitPattern.ReplaceAllString(name, "") != notDigitPattern.ReplaceAllString(word, "")
	}
	return term.FindSimilar(word, slices.DeleteFunc(names, hasOtherNumber))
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
