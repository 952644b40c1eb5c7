package backup

import (
	"slices"

	"unibus.internal/bus"
)

// This file keeps a restored mirror from skipping the new messages of its origin.
//
// A stream that removes consumed messages is copied before its mirrors (see copyRank), so the copy of a mirror can have later
// messages. A mirror keeps the sequence numbers of its origin, and takes no number twice.

// mirrorOrigin names the stream that a mirror copies.
type mirrorOrigin struct {
	Name     string `json:"name"`
	External *struct {
		APIPrefix string `json:"api"`
	} `json:"external"` // nil if the origin is in the mirror's account
}

// isStream reports whether o, which is the origin of a mirror in the account mirrors, is the stream name of account.
func (o *mirrorOrigin) isStream(account bus.AppAccount, name string, mirrors *AccountContents) bool {
	switch {
	case o == nil || o.Name != name:
		return false
	case o.External == nil:
		return mirrors.Account == account
	}
	return slices.ContainsFunc(sharesTo(mirrors.Account, mirrors.Shares), func(s bus.AppShare) bool {
		return s.Kind == bus.ShareConsumer && s.From == account && s.APIPrefix() == o.External.APIPrefix
	})
}

// continueAfterMirrors makes the stream give its next message a sequence number that none of its mirrors in the backup has.
func (w *streamWriter) continueAfterMirrors() {
	if w.As != "" || !w.saved.settings.removesConsumed() {
		return
	}
	last := w.LastSeq
	for _, a := range w.restorer.backup.accounts {
		for _, s := range a.saved {
			if s.settings.Mirror.isStream(w.Account, w.Stream, a) {
				last = max(last, s.LastSeq)
			}
		}
	}
	if last == w.LastSeq {
		return
	}
	w.note("a mirror was copied later and has its messages up to %d, so it continues with %d", last, last+1)
	w.LastSeq = last
	if w.Messages == 0 {
		w.FirstSeq = last + 1
	}
}
