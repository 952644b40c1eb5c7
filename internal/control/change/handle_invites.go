package change

import (
	"context"
	"slices"
	"strings"

	"unibus.internal/bus"
)

// This file finds the invites that specify a username without reading all invites. The username's reservation lists
// them. Invites stored before storage format level 8 aren't listed, and are found by one scan in the life of a process.

// invitesForHandle returns the invites that were made out for the username handle. reservation is the stored record
// that reserves that name. Invites that no longer reserve the name may be omitted.
func (a *Attempt) invitesForHandle(ctx context.Context, handle bus.Handle, reservation Reservation) ([]bus.InviteInfo, error) {
	// The scan finds the invites that the reservation doesn't list.
	scanned, err := a.scanInvitesOnce(ctx)
	if err != nil {
		return nil, err
	}
	return a.readInvites(ctx, slices.Concat(scanned[handle], strings.Fields(reservation.Invites)))
}

// readInvites returns the invites with the given IDs. It skips those whose records are missing or unreadable, and fails
// only if the bucket is unavailable. It reorders ids.
func (a *Attempt) readInvites(ctx context.Context, ids []string) (out []bus.InviteInfo, err error) {
	slices.Sort(ids)
	for _, id := range slices.Compact(ids) {
		stored, revision, err := a.readInvite(ctx, id)
		switch bus.CodeOf(err) {
		case "": // no error
			out = append(out, stored.info(revision))
		case bus.Unavailable:
			return nil, err
		}
	}
	return withValidity(a.State(), out), nil
}

// scanInvitesOnce returns, by username, the IDs of the invites that specify a username and were neither expired nor
// withdrawn at the first successful call. Later calls return the cached result.
func (c *storeCore) scanInvitesOnce(ctx context.Context) (map[bus.Handle][]string, error) {
	if scanned := c.scannedInvites.Load(); scanned != nil {
		return *scanned, nil
	}

	// Let only one caller scan. The others find its result once they get the lock.
	unlock, err := c.lockKey(ctx, "the invites") // the key is only a name for the lock
	if err != nil {
		return nil, err
	}
	defer unlock()
	if scanned := c.scannedInvites.Load(); scanned != nil {
		return *scanned, nil
	}

	all, err := c.listInvites(ctx)
	if err != nil {
		return nil, err
	}
	scanned := map[bus.Handle][]string{}
	for _, info := range all {
		if info.Handle != "" && info.Status != bus.InviteWithdrawn && c.now().Before(info.ExpiresAt) {
			scanned[info.Handle] = append(scanned[info.Handle], info.ID)
		}
	}

	c.scannedInvites.Store(&scanned)
	return scanned, nil
}

// updatedInviteList returns the new value of the Invites field when the username reservation old is rewritten. The
// field is a space-separated list of the invites for that username. If newInviteID is not empty, the list gains that
// ID, and loses the invites that were withdrawn or have expired.
func (a *Attempt) updatedInviteList(ctx context.Context, old Reservation, newInviteID string) (string, error) {
	if newInviteID == "" {
		return old.Invites, nil
	}

	listed, err := a.readInvites(ctx, strings.Fields(old.Invites))
	ids := []string{newInviteID}
	for _, i := range listed {
		if i.Status != bus.InviteWithdrawn && a.now().Before(i.ExpiresAt) {
			ids = append(ids, i.ID)
		}
	}
	return strings.Join(ids, " "), err
}
