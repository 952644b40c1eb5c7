package backup

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/internal/wording"
)

// Wanted is what the user needs from a backup: a room, an account or one of its streams. The zero value means
// everything.
type Wanted struct {
	Room    bus.RoomID
	Account bus.AppAccount
	Stream  string
}

// Lacks explains why the backup can't provide everything in w. It returns "" if it can.
func (r *Restorable) Lacks(w Wanted) string {
	if w.Room != "" {
		if _, err := r.roomContents(w.Room); err != nil {
			return fmt.Sprintf("it has no messages and no files of room %s", w.Room)
		}
		return describeScope(Scope{Messages: r.scope.Messages, Files: r.scope.Files}) // skipped accounts don't affect a room
	}

	if failed := r.describeFailures(w); len(failed) > 0 {
		return "it is incomplete, and lacks " + wording.JoinFirst(failed, 3, len(failed))
	}
	if w.Account == "" {
		return describeScope(r.scope)
	}

	selected, err := r.selectStreams(w.Account, w.Stream)
	if err != nil {
		// For example "it has no stream ORDERS of account shop", or "it has no stream of account shop".
		return fmt.Sprintf("it has no %s of account %s", strings.TrimSpace("stream "+w.Stream), w.Account)
	}

	// Reject a backup that was made while one of the streams was being restored. If that restore is repeated, it then
	// picks the same older backup as before.
	for _, s := range selected.saved {
		if s.settings.Metadata[unfinishedKey] != "" {
			return fmt.Sprintf("stream %s was being restored at that time", s.Stream)
		}
	}
	return ""
}

// describeScope explains what a backup was told to leave out. It returns "" if there is nothing.
func describeScope(s Scope) string {
	if s.Omits() == "" {
		return ""
	}
	return "it was made without " + s.Omits()
}

// FindSimilar returns the name of a room, account or stream in the backup of which the name in w may be a misspelling.
// It returns "" if there is none.
func (r *Restorable) FindSimilar(w Wanted) string {
	var names []string
	i := slices.IndexFunc(r.accounts, func(a *AccountContents) bool { return a.Account == w.Account })
	switch {
	case w.Room != "":
		for _, room := range r.snap.UnpurgedRooms() {
			names = append(names, string(room.ID))
		}
		return findMistyped(string(w.Room), names)
	case i < 0: // the account isn't in the backup
		for _, a := range r.accounts {
			names = append(names, string(a.Account))
		}
		return findMistyped(string(w.Account), names)
	case len(r.describeFailures(w)) > 0: // the stream's name may be right, because the backup is incomplete
		return ""
	}

	for _, s := range r.accounts[i].saved {
		names = append(names, s.Stream)
	}
	return findMistyped(w.Stream, names)
}

var notDigitPattern = regexp.MustCompile(`\D`)

// findMistyped returns the one of names that word may be a misspelling of, or "" if there is none or word is in names.
func findMistyped(word string, names []string) string {
	if word == "" || slices.Contains(names, word) {
		return ""
	}

	// Allow for the wrong case, and for a bucket's name in place of its stream's.
	for _, prefix := range []string{"", "KV_", "OBJ_"} {
		if i := slices.IndexFunc(names, func(name string) bool { return strings.EqualFold(name, prefix+word) }); i >= 0 {
			return names[i]
		}
	}

	// A name with different digits, such as ORDERS2 for ORDERS1, is a sibling rather than a misspelling.
	hasOtherNumber := func(name string) bool {
		return notDigitPattern.ReplaceAllString(name, "") != notDigitPattern.ReplaceAllString(word, "")
	}
	return wording.FindSimilar(word, slices.DeleteFunc(names, hasOtherNumber))
}

// describeFailures describes each of the things in w that couldn't be read when the backup was made.
func (r *Restorable) describeFailures(w Wanted) (failures []string) {
	for _, a := range r.accounts {
		for _, o := range a.Omitted {
			isOtherAccount := w.Account != "" && w.Account != a.Account
			isOtherStream := w.Stream != "" && o.Stream != "" && w.Stream != o.Stream
			if o.Failed && !isOtherAccount && !isOtherStream {
				failures = append(failures, o.Describe(a.Account))
			}
		}
	}
	return failures
}

// Count describes how many messages, files or consumers the backup has of what w asks for. If it has none of that,
// Count describes the whole backup.
func (r *Restorable) Count(w Wanted) string {
	if room, err := r.roomContents(w.Room); err == nil {
		return fmt.Sprintf("room %s with %s and %s", w.Room,
			wording.Pluralize(int(room.Messages), "message"), wording.Pluralize(room.Files, "file"))
	}

	selected, err := r.selectStreams(w.Account, w.Stream)
	if err != nil {
		return cmp.Or(r.SummarizeContents(), "no messages or files")
	}

	var counts []string
	for _, s := range selected.Streams {
		counts = append(counts, fmt.Sprintf("%s with %s and %s", s.Stream,
			wording.Pluralize(int(s.Messages), "message"), wording.Pluralize(s.Consumers, "consumer")))
	}
	return wording.JoinFirst(counts, 5, len(counts))
}
