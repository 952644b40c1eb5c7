package expiry

import (
	"fmt"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/change"
)

// addHooks takes every working hook to be in use, because one for alerts may rightly be silent for a year.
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
		i := newItem(bus.ExpiryOfHook, program, bus.Command("unibusctl hook renew %s %s", h.Room, h.Name))
		i.Room = h.Room
		l.add(i, term{h.Secrets[0].MadeAt, *h.ExpiresAt, inUse}, fmt.Sprintf("%s %s of room %s", noun, h.Name, h.Room))
	}
}

// addInvites lists the reusable invites that have enrolled a host, and can enrol another.
func (l *lister) addInvites() {
	for invite := range access.ReusableInvites(l.state) {
		uses := access.InviteUses(l.state, invite.ID)
		isOpen := invite.Status == bus.InviteOpen && invite.Secret != ""
		isWorking := isOpen && change.AdminLostReason(l.state, invite.CreatedBy, invite.HeldSince) == ""
		isUsedUp := uses >= invite.Reuse.MaxUses && invite.Reuse.ReclaimAfter == 0
		if uses == 0 || isUsedUp || !isWorking {
			continue
		}
		t := term{invite.HeldSince, invite.ExpiresAt, inUse}
		if invite.TakenOverFrom != "" { // that sets HeldSince as a renewal does, but leaves the expiry
			t.from = invite.CreatedAt
		}
		i := newItem(bus.ExpiryOfInvite, program, bus.Command("unibusctl invite renew %s --expires DURATION", invite.ID))
		l.add(i, t, fmt.Sprintf("Invite %s for the hosts %s", invite.ID, invite.Reuse.Handles))
	}
}

// addCertificates covers the CAs too, because unibusctl issues no certificate that outlasts its CA.
func (l *lister) addCertificates(nodes []bus.ClusterNode) {
	for _, n := range nodes {
		for _, c := range n.Certificates {
			i := newItem(bus.ExpiryOfCertificate, node, "unibusctl pki renew --dir pki --inventory nodes.env")
			i.ExpiresAt = c.NotAfter
			i.Soon = c.NotAfter.Sub(l.state.Now) < CertificateNotice
			i.What = describe(fmt.Sprintf("The %s certificate of %s", c.Role, n.Node), c.NotAfter, l.state.Now)
			l.items = append(l.items, i)
		}
	}
}
