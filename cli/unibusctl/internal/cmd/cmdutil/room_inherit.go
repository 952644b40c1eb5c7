package cmdutil

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/bus/seal"
	"unibus.internal/bus/sig"
	"unibus.internal/cli/unibusctl/internal/join"
	"unibus.internal/cli/unibusctl/internal/term"
)

// An encrypted room admits only the keys in its roster. After a key rotation, the old key is needed to transfer these
// rooms to the new one. user rotate therefore saves the old seed next to the identity file. The first command that
// runs with the new identity transfers the rooms and deletes the saved seed.

// previousSeedsSuffix is appended to the identity path to name the file with its previous seeds, one per line, newest first.
const previousSeedsSuffix = ".former"

// FirstRetryableError returns the first temporary error among the results, or nil.
func FirstRetryableError(rooms []client.InheritResult) error {
	for _, r := range rooms {
		if bus.CodeOf(r.Err) == bus.Unavailable {
			return r.Err
		}
	}
	return nil
}

func DescribeInheritResult(r client.InheritResult) string {
	switch {
	case r.Err == nil:
		return fmt.Sprintf("your new key has taken over the encrypted room %s", r.Room)
	case r.Epochs > 0:
		return fmt.Sprintf("your new key can read the earlier messages of the encrypted room %s. The next owner who is online opens it for new ones, or runs: %s", r.Room, RekeyAdmitCommand(r.Room, "YOU"))
	}
	return fmt.Sprintf("the encrypted room %s is closed to your new key: %v", r.Room, r.Err)
}

func RekeyAdmitCommand(id bus.RoomID, user string) string {
	return bus.Command("unibusctl room rekey %s --admit %s", id, user)
}

// InheritRooms gives the user's current key access to the encrypted rooms of their previous keys, whose seeds `user rotate`
// has saved. It only warns on failure, because a later command tries again.
func InheritRooms(ctx context.Context, a *App, m MemberClient) {
	if a.UsesCredentialKey() {
		return
	}
	path := a.Settings.Identity + previousSeedsSuffix
	data, err := bus.ReadSecret(path)
	if err != nil {
		if !errors.Is(err, fs.ErrNotExist) {
			a.Warn(err)
		}
		return
	}
	defer clear(data)
	for line := range bytes.Lines(data) {
		former, err := sig.ParseIdentity(line)
		if err != nil {
			a.Warn(bus.E(bus.Invalid, "%s: %w", path, err))
			return
		}
		if former.Key() == m.Id.Key() { // the identity file still holds the old key
			return
		}
		got, err := m.Keys.Inherit(ctx, former)
		for _, r := range got {
			a.Infof("%s", DescribeInheritResult(r))
		}
		if err == nil {
			err = FirstRetryableError(got)
		}
		if err != nil {
			a.Warn(bus.E(bus.CodeOf(err),
				"some encrypted rooms could not be transferred from your old key to your new one; your next command will try again: %w", err))
			return
		}
	}
	if err := os.Remove(path); err != nil {
		a.Warn(err)
	}
}

// RotateKey replaces a user's key with the key to, and prints what happens to the user's encrypted rooms.
func RotateKey(ctx context.Context, a *App, b Backend, user string, to bus.UserKey) (done bus.Change, _ error) {
	u, err := b.User(ctx, user)
	if err != nil { // RotateUser returns a more specific error
		return b.RotateUser(ctx, user, to)
	}
	defer func() {
		if done.What != "" { // committed, even if it is not confirmed yet
			rotateContexts(a, u.SignPub, to)
		}
	}()
	api, viaAPI := b.(*client.Client)
	if own, err := a.Signer(); viaAPI && err == nil && own.Key() == u.SignPub {
		return rotateOwnKey(ctx, a, api, own, to)
	}
	change, err := b.RotateUser(ctx, user, to)
	var rooms []string
	for _, g := range u.Rooms {
		if g.Encrypted {
			rooms = append(rooms, string(g.Room))
		}
	}
	if err == nil && len(rooms) > 0 {
		a.Infof("the new key can't read the encrypted rooms %s until user %s transfers access from their old key by running: "+
			"unibusctl room inherit OLD-KEY-FILE", strings.Join(rooms, ", "), u.Handle)
		a.Infof("if the old key is lost, ask an owner of each room to run: %s", RekeyAdmitCommand("ROOM", string(u.Handle)))
	}
	return change, err
}

// rotateContexts updates this machine's nats CLI contexts after a key rotation, because their subject prefixes contain the old
// key.
func rotateContexts(a *App, from, to bus.UserKey) {
	if from == to { // a repeated rotation
		return
	}
	names, err := join.RotateContexts(&a.Console, from, to)
	for _, name := range names {
		a.Infof("updated the nats context %s for the new key. It will work once you put the new key in its key file", name)
	}
	if err != nil {
		a.Infof("WARNING: could not update a nats CLI context, so it is still set up for the old key: %v. To recreate it, see: "+
			"unibusctl user context --help", err)
	}
}

// rotateOwnKey is like RotateKey, but for the --identity user, whose old seed is available locally.
func rotateOwnKey(ctx context.Context, a *App, api *client.Client, own *sig.Identity, to bus.UserKey) (bus.Change, error) {
	mine, err := api.AllRooms(ctx, bus.RoomQuery{})
	if err != nil {
		return bus.Change{}, err
	}
	var rooms []string
	for _, r := range mine { // include archived rooms, which are still readable
		if r.Encrypted && !r.Purged {
			rooms = append(rooms, string(r.Room))
		}
	}
	if len(rooms) == 0 {
		return api.RotateUser(ctx, own.Key().NKey(), to)
	}
	admissions := admitSuccessor(ctx, a, api, own, to)
	forget, kept := savePreviousSeed(a)
	change, err := api.ReplaceKey(ctx, own.Key().NKey(), to, admissions)
	switch {
	case err != nil && bus.CodeOf(err) != bus.Unavailable: // the key is not replaced
		forget()
	case kept == nil:
		a.Infof("to keep access to your encrypted rooms %s, put the new key into %s. Your next command will transfer them to it",
			strings.Join(rooms, ", "), a.Settings.Identity)
	default:
		a.Warn(kept)
		a.Infof("keep the old key until you have transferred your encrypted rooms %s to the new key with: unibusctl room inherit OLD-KEY-FILE",
			strings.Join(rooms, ", "))
	}
	return change, err
}

// admitSuccessor returns, for each of the user's encrypted rooms, a statement signed with the old key that admits the new key
// to. Without it, a room owner has to admit the new key.
func admitSuccessor(ctx context.Context, a *App, api *client.Client, own seal.Identity, to bus.UserKey) map[bus.RoomID][]byte {
	k, err := NewRoomKeys(a, api, own, trustFile(a))
	if err != nil {
		a.Warn(err)
		return nil
	}
	admissions, err := k.Successor(ctx, to)
	if err != nil {
		a.Warn(err)
	}
	return admissions
}

// savePreviousSeed adds the identity's current seed to its file of previous seeds, which InheritRooms reads after a key
// rotation. Calling forget undoes this.
func savePreviousSeed(a *App) (forget func(), err error) {
	path := a.Settings.Identity + previousSeedsSuffix
	nothing := func() {}
	if err := RequireProfileFiles(a, "transferring encrypted rooms to a new key"); a.UsesCredentialKey() {
		return nothing, err
	}
	seed, err := bus.ReadSecret(a.Settings.Identity)
	if err != nil {
		return nothing, err
	}
	defer clear(seed)
	earlier, err := bus.ReadSecret(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nothing, err
	}
	line := append(bytes.TrimSpace(seed), '\n')
	if bytes.HasPrefix(earlier, line) { // already saved by an earlier attempt
		return nothing, nil
	}
	if err := term.WriteFile(path, slices.Concat(line, earlier), 0o600, true); err != nil {
		return nothing, err
	}
	return func() {
		if len(earlier) == 0 {
			_ = os.Remove(path)
			return
		}
		_ = term.WriteFile(path, earlier, 0o600, true)
	}, nil
}
