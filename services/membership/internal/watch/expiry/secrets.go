package expiry

import (
	"fmt"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/change"
)

// addHooks lists the working webhooks and read tokens that have an expiry. They all count as in use, because a hook for
// alerts may rightly be silent for a year.
func (l *lister) addHooks() {
	hooks, _ := l.state.Hooks(bus.HookQuery{}) // only an unknown user causes an error
	for _, h := range hooks {
		isWorking := len(h.Secrets) > 0 && !h.Stopped && l.isActiveRoom(h.Room)
		if h.ExpiresAt == nil || !isWorking {
			continue
		}

		noun := "Hook"
		if h.Reads {
			noun = "Read token"
		}
		item := newItem(bus.ExpiryOfHook, holderApplication, bus.Command("unibusctl hook renew %s %s", h.Room, h.Name))
		item.Room = h.Room
		l.add(item, validity{h.Secrets[0].MadeAt, *h.ExpiresAt, inUse}, fmt.Sprintf("%s %s of room %s", noun, h.Name, h.Room))
	}
}

// addInvites lists the reusable invites that have enrolled a host, and can still enroll another.
func (l *lister) addInvites() {
	for invite := range access.ReusableInvites(l.state) {
		uses := access.InviteUses(l.state, invite.ID)
		isOpen := invite.Status == bus.InviteOpen && invite.Secret != ""
		isWorking := isOpen && change.AdminLostReason(l.state, invite.CreatedBy, invite.HeldSince) == ""
		isUsedUp := uses >= invite.Reuse.MaxUses && invite.Reuse.ReclaimAfter == 0 // with ReclaimAfter, a new host can still replace an absent one
		if uses == 0 || isUsedUp || !isWorking {
			continue
		}

		// HeldSince is when the invite was created, renewed or taken over by another admin. A takeover doesn't extend
		// the expiry, so measure from the creation then.
		period := validity{invite.HeldSince, invite.ExpiresAt, inUse}
		if invite.TakenOverFrom != "" {
			period.from = invite.CreatedAt
		}
		item := newItem(bus.ExpiryOfInvite, holderApplication, bus.Command("unibusctl invite renew %s --expires DURATION", invite.ID))
		l.add(item, period, fmt.Sprintf("Invite %s for the hosts %s", invite.ID, invite.Reuse.Handles))
	}
}

// addCertificates lists the nodes' TLS certificates. That covers the CAs too, because unibusctl issues no certificate
// that outlasts its CA.
func (l *lister) addCertificates(nodes []bus.ClusterNode) {
	for _, n := range nodes {
		for _, c := range n.Certificates {
			item := newItem(bus.ExpiryOfCertificate, holderNode, "unibusctl pki renew --dir pki --inventory nodes.env")
			item.ExpiresAt = c.NotAfter
			item.Soon = c.NotAfter.Sub(l.state.Now) < CertificateNotice
			item.What = describe(fmt.Sprintf("The %s certificate of %s", c.Role, n.Node), c.NotAfter, l.state.Now)
			l.items = append(l.items, item)
		}
	}
}
