package client

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"encoding/base64"
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/pace"
	"unibus.internal/bus/internal/rosters"
	"unibus.internal/bus/seal"
)

// appointmentPrefix is the prefix of the tokens that Keys.Appoint returns.
const appointmentPrefix = "uba_"

// Appoint lets an admin name a new owner for an encrypted room that has lost all its owners. It returns a token, which
// the new owner parses with ParseAppointment and passes to Rekey in RekeyOptions.Appointment. An admin must also give
// them the owner role with Client.SetMember.
//
// Members accept the appointment only if they trust this admin; see TrustAdmin. The token is valid until the room's key
// next changes. The admin does not learn any room key.
func (k *Keys) Appoint(ctx context.Context, id bus.RoomID, owner bus.UserKey) (string, error) {
	r, err := k.lockAndRefresh(ctx, id)
	if err != nil {
		return "", err
	}
	defer r.unlock()

	// The appointment is valid only for the epoch (key generation) that follows the current signed member list.
	roster := r.newestRoster()
	appointment, err := seal.Appoint(k.cfg.Identity, id, roster.Epoch+1, roster.Hash(), owner)
	if err != nil {
		return "", err
	}
	return appointmentPrefix + base64.RawURLEncoding.EncodeToString(append(appointment.Admin[:], appointment.Signature...)), nil
}

// ParseAppointment parses a token returned by Keys.Appoint. It returns a bus.Invalid error if s is malformed.
func ParseAppointment(s string) (*seal.Appointment, error) {
	text, ok := strings.CutPrefix(s, appointmentPrefix)
	raw, err := base64.RawURLEncoding.DecodeString(text)
	if !ok || err != nil || len(raw) != ed25519.PublicKeySize+ed25519.SignatureSize {
		return nil, bus.E(bus.Invalid, "invalid appointment: expected %s followed by 128 characters", appointmentPrefix)
	}

	a := &seal.Appointment{Admin: bus.UserKey(raw[:ed25519.PublicKeySize]), Signature: raw[ed25519.PublicKeySize:]}
	return a, bus.CheckUserKey(a.Admin)
}

// An admin can appoint a new owner of an encrypted room, who can read its messages from then on. Nothing can stop an
// admin whom the members trust, because an admin can also remove the owners first. So every client of the room raises
// an alert, and does so again in each new process, until its user has compared the room's fingerprint
// (Keys.ConfirmRoom). A client learns of the appointment at the latest when it decrypts or sends the first message that
// the new owner can read.

// Appointed records that an admin appointed a new owner of an encrypted room.
type Appointed struct {
	Epoch  uint64        `json:"epoch" doc:"The first key version that the new owner can read."`
	At     time.Time     `json:"at"` // time of the appointment, by the clock of the new owner
	Owner  bus.UserKey   `json:"owner"`
	Admin  bus.UserKey   `json:"admin"`
	Passed []bus.UserKey `json:"passed" doc:"The existing owners that the admin bypassed."`
}

// appointmentsAfter returns the room owners that admins appointed after the given epoch (key generation). It finds them
// in chain, the room's verified member lists (rosters), one for each epoch.
func appointmentsAfter(chain rosters.Chain, afterEpoch uint64) []Appointed {
	out := []Appointed{}
	for i, roster := range chain {
		if roster.Appointed == nil || roster.Epoch <= afterEpoch {
			continue
		}

		var previous *seal.Roster
		if i > 0 {
			previous = chain[i-1]
		}

		// The first roster after an appointment is signed by the new owner, so its Signer is the appointed user.
		out = append(out, Appointed{roster.Epoch, roster.CreatedAt, roster.Signer, roster.Appointed.Admin, roster.BypassedOwners(previous)})
	}
	return out
}

// alertAppointments raises an alert for each owner that an admin has appointed in the room. It skips appointments that
// this process has already reported, and those made before the user last confirmed the room's fingerprint. The caller
// holds the lock.
func (r *roomKeys) alertAppointments(ctx context.Context) error {
	lastAlerted := r.alertedEpoch
	r.alertedEpoch = r.newestRoster().Epoch

	appointments := appointmentsAfter(r.rosters, lastAlerted)
	trustedNames := map[bus.UserKey]string{}
	if len(appointments) == 0 {
		return nil
	}

	// Drop the appointments that the user has confirmed, and collect the usernames that the trust store knows.
	if err := r.userKeys.updateTrust(func(t *Trust) {
		appointments = slices.DeleteFunc(appointments, func(a Appointed) bool { return a.Epoch <= t.Rooms[r.roomID].Appointed })
		for username, key := range t.Handles {
			trustedNames[key] = string(username)
		}
	}); err != nil {
		r.alertedEpoch = lastAlerted // try again next time
		return err
	}
	if len(appointments) == 0 {
		return nil
	}

	// For other users, fall back to the usernames that the servers report. These are unverified, so show the key too.
	unverifiedNames := map[bus.UserKey]string{}
	if members, err := r.userKeys.cfg.API.MemberKeys(ctx, r.roomID); err == nil {
		for _, m := range members {
			unverifiedNames[m.SignPub] = fmt.Sprintf("%s (%s)", m.Handle, m.SignPub.NKey())
		}
	}

	for _, a := range appointments {
		r.userKeys.raiseAlert(r.roomID, a.Owner, a.warning(r.roomID, func(k bus.UserKey) string {
			return cmp.Or(trustedNames[k], unverifiedNames[k], k.NKey())
		}))
	}
	return nil
}

// warning returns the error that alerts the user that an admin has appointed a new owner of an encrypted room.
// displayName formats a user's key.
func (a Appointed) warning(room bus.RoomID, displayName func(bus.UserKey) string) *bus.Error {
	// Mention any owners who were still in the room, and whom the admin has therefore passed over.
	bypassNote := ""
	if len(a.Passed) > 0 {
		names := make([]string, len(a.Passed))
		for i, k := range a.Passed {
			names[i] = displayName(k)
		}
		bypassNote = fmt.Sprintf(", although %s could have admitted them", strings.Join(names, " and "))
	}

	return bus.E(bus.Conflict, "admin %s has appointed %s as an owner of encrypted room %s%s: they can read all messages since %s",
		displayName(a.Admin), displayName(a.Owner), room, bypassNote, a.At.Format(time.RFC3339)).
		WithHint("ask them why; then unibusctl room verify %s --yes, or as an owner unibusctl room remove %s %s", room,
			room, a.Owner.NKey())
}

// recordOwnAppointment is called when this user has just become an owner of an encrypted room by an admin's
// appointment, and has created the key generation newEpoch. Members normally get a security alert about an appointment.
// This marks it as known, so that the user isn't alerted about their own.
func (r *roomKeys) recordOwnAppointment(newEpoch uint64) error {
	r.alertedEpoch = newEpoch
	return r.userKeys.updateTrust(func(t *Trust) {
		// room.Appointed is an epoch number: the user knows of all appointments up to it. Advancing it would also hide
		// any earlier appointment that they haven't confirmed, so do that only if there is none. (r.rosters, the list
		// that is searched, doesn't include newEpoch yet.)
		if room := t.Rooms[r.roomID]; len(appointmentsAfter(r.rosters, room.Appointed)) == 0 {
			room.Appointed = newEpoch
			t.Rooms[r.roomID] = room
		}
	})
}

// epochPollInterval is the average interval at which a subscriber checks an idle encrypted room for new keys.
const epochPollInterval = 15 * time.Minute

// pollEpochs periodically fetches the room's new keys and member lists until ctx is canceled. The user thus learns that
// an admin has appointed an owner even if nobody writes in the room.
func (r *roomKeys) pollEpochs(ctx context.Context) {
	for ctx.Err() == nil {
		if r.lock(ctx) != nil {
			return
		}
		if r.userKeys.cfg.Now().Sub(r.refreshedAt) > keyRefreshInterval {
			// The error can be ignored, because refresh itself raises an alert if the response contradicts an earlier
			// one.
			_ = r.refresh(ctx)
		}
		r.unlock()

		pace.Sleep(ctx, pace.Jitter(epochPollInterval))
	}
}
