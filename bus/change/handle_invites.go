package change

import (
	"context"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
)

// This file finds the invites that name a handle without reading all invites. From level 8 on, the handle's reservation lists
// them. Invites from before are found by one scan in the life of a process.

// invitesNaming returns the invites that name h, whose reservation is r. It may omit those that reserve h no more.
func (a *Attempt) invitesNaming(ctx context.Context, h bus.Handle, r Reservation) ([]bus.InviteInfo, error) {
	if a.State().Level < stream.Level8 {
		all, err := a.listInvites(ctx)
		return withValidity(a.State(), slices.DeleteFunc(all, func(i bus.InviteInfo) bool { return i.Handle != h })), err
	}
	scanned, err := a.scanInvitesOnce(ctx)
	if err != nil {
		return nil, err
	}
	return a.readInvites(ctx, slices.Concat(scanned[h], strings.Fields(r.Invites)))
}

// readInvites returns the invites with the given IDs, as far as their records still exist.
func (a *Attempt) readInvites(ctx context.Context, ids []string) (out []bus.InviteInfo, err error) {
	slices.Sort(ids)
	for _, id := range slices.Compact(ids) {
		i, revision, err := a.readInvite(ctx, id)
		switch bus.CodeOf(err) {
		case "":
			out = append(out, i.info(revision))
		case bus.Unavailable:
			return nil, err
		}
	}
	return withValidity(a.State(), out), nil
}

// scanInvitesOnce returns the IDs of the unexpired invites that named a handle at the time of the first call, by handle.
func (c *storeCore) scanInvitesOnce(ctx context.Context) (map[bus.Handle][]string, error) {
	if scanned := c.scannedInvites.Load(); scanned != nil {
		return *scanned, nil
	}
	done, err := c.lockKey(ctx, "the invites")
	if err != nil {
		return nil, err
	}
	defer done()
	if scanned := c.scannedInvites.Load(); scanned != nil {
		return *scanned, nil
	}
	all, err := c.listInvites(ctx)
	if err != nil {
		return nil, err
	}
	scanned := map[bus.Handle][]string{}
	for _, i := range all {
		if i.Handle != "" && i.Status != bus.InviteWithdrawn && c.now().Before(i.ExpiresAt) {
			scanned[i.Handle] = append(scanned[i.Handle], i.ID)
		}
	}
	c.scannedInvites.Store(&scanned)
	return scanned, nil
}

// listedInvites returns Reservation.Invites for a reservation that replaces old. If added, the ID of a new invite, is not
// empty, the list gains it and loses the invites that can never reserve the handle again.
func (a *Attempt) listedInvites(ctx context.Context, old Reservation, added string) (string, error) {
	if added == "" || a.State().Level < stream.Level8 {
		return old.Invites, nil
	}
	listed, err := a.readInvites(ctx, strings.Fields(old.Invites))
	ids := []string{added}
	for _, i := range listed {
		if i.Status != bus.InviteWithdrawn && a.now().Before(i.ExpiresAt) {
			ids = append(ids, i.ID)
		}
	}
	return strings.Join(ids, " "), err
}
