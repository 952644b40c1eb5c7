package backup

import (
	"cmp"
	"time"

	"unibus.internal/internal/control/rescue"
)

// This file orders backups by their contents, for callers that can't trust the clock that dated them.

// CheckIncludes returns nil if r has every user, room and membership of other, at the same revision or a higher one. It also
// returns an error if the two backups are from different clusters. Their dates are ignored.
func (r *Restorable) CheckIncludes(other *Restorable) error {
	_, err := rescue.Combine(withoutDate(other.snap), r.snap)
	return err
}

// OverlayIgnoringDates is like [Restorable.Overlay], but also accepts a state backup that has an earlier date and the
// same records.
func (r *Restorable) OverlayIgnoringDates(state *Restorable) error {
	r.snap = withoutDate(r.snap)
	return r.Overlay(state)
}

func withoutDate(snap *rescue.Snapshot) *rescue.Snapshot {
	undated := *snap
	undated.At = time.Time{}
	return &undated
}

// CompareAuditLog returns +1 if the audit log was longer when r was taken than when other was, and -1 if it was shorter. It
// returns 0 if the length was the same, or can't be compared.
func (r *Restorable) CompareAuditLog(other *Restorable) int {
	ours, theirs := r.snap.Part(rescue.PartAudit), other.snap.Part(rescue.PartAudit)
	if ours == nil || theirs == nil || !ours.Created.Equal(theirs.Created) {
		return 0
	}
	return cmp.Compare(lastRevision(ours), lastRevision(theirs))
}

func lastRevision(part *rescue.Part) (last uint64) {
	for _, record := range part.Records {
		last = max(last, record.Revision)
	}
	return last
}
