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
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/join"
	"unibus.internal/cli/unibusctl/internal/localfile"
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

// DescribeInheritResult tells the user whether an encrypted room was transferred from their previous key to the new
// one.
func DescribeInheritResult(r client.InheritResult) string {
	switch {
	case r.Err == nil:
		return fmt.Sprintf("your new key has taken over the encrypted room %s", r.Room)
	case r.Epochs > 0: // only the keys for earlier messages were transferred
		return fmt.Sprintf("your new key can read the earlier messages of the encrypted room %s. The next owner who is online opens it for new ones, or runs: %s",
			r.Room, RekeyAdmitCommand(r.Room, "YOU"))
	}
	return fmt.Sprintf("the encrypted room %s is closed to your new key: %v", r.Room, r.Err)
}

// RekeyAdmitCommand returns the command with which an owner admits user's current key to an encrypted room.
func RekeyAdmitCommand(id bus.RoomID, user string) string {
	return bus.Command("unibusctl room rekey %s --admit %s", id, user)
}

// InheritRooms gives the user's current key access to the encrypted rooms of their previous keys, whose seeds `user rotate`
// has saved. It only warns on failure, because a later command tries again.
func InheritRooms(ctx context.Context, a *App, m MemberClient) {
	if a.UsesCredentialKey() {
		return // a credential has no key file, and so no saved seeds
	}

	path := a.Settings.Identity + previousSeedsSuffix
	data, err := userfile.ReadSecret(path)
	if err != nil {
		if !errors.Is(err, fs.ErrNotExist) {
			a.Warn(err)
		}
		return
	}
	defer clear(data)

	for line := range bytes.Lines(data) {
		previous, err := sig.ParseIdentity(line)
		if err != nil {
			a.Warn(bus.E(bus.Invalid, "%s: %w", path, err))
			return
		}

		// The rotation isn't complete until the user puts the new key into the identity file.
		if previous.Key() == m.Id.Key() {
			return
		}

		if err := inheritFrom(ctx, a, m, previous); err != nil {
			a.Warn(bus.E(bus.CodeOf(err),
				"some encrypted rooms could not be transferred from your old key to your new one; your next command will try again: %w", err))
			return
		}
	}

	// All rooms are transferred, so the old seeds are no longer needed.
	if err := os.Remove(path); err != nil {
		a.Warn(err)
	}
}

// inheritFrom transfers the encrypted rooms of one previous key, and prints each result. It returns an error if trying
// again may help.
func inheritFrom(ctx context.Context, a *App, m MemberClient, previous *sig.Identity) error {
	results, err := m.Keys.Inherit(ctx, previous)
	for _, r := range results {
		a.Infof("%s", DescribeInheritResult(r))
	}
	if err != nil {
		return err
	}
	return FirstRetryableError(results)
}

// RotateKey replaces a user's key with newKey, and prints what happens to the user's encrypted rooms. It also updates
// this host's nats CLI contexts that use the old key.
func RotateKey(ctx context.Context, a *App, b Backend, user string, newKey bus.UserKey) (result bus.Change, _ error) {
	detail, err := b.User(ctx, user)
	if err != nil { // RotateUser returns a more specific error
		return b.RotateUser(ctx, user, newKey)
	}

	defer func() {
		if result.What != "" { // committed, even if it is not confirmed yet
			rotateContexts(a, detail.SignPub, newKey)
		}
	}()

	// Users who rotate their own key through the API have the old seed, which can transfer their encrypted rooms.
	api, viaAPI := b.(*client.Client)
	if identity, err := a.Signer(); viaAPI && err == nil && identity.Key() == detail.SignPub {
		return rotateOwnKey(ctx, a, api, identity, newKey)
	}

	change, err := b.RotateUser(ctx, user, newKey)
	var encryptedRooms []string
	for _, membership := range detail.Rooms {
		if membership.Encrypted {
			encryptedRooms = append(encryptedRooms, string(membership.Room))
		}
	}
	if err == nil && len(encryptedRooms) > 0 {
		a.Infof("the new key can't read the encrypted rooms %s until user %s transfers access from their old key by running: "+
			"unibusctl room inherit OLD-KEY-FILE", strings.Join(encryptedRooms, ", "), detail.Handle)
		a.Infof("if the old key is lost, ask an owner of each room to run: %s", RekeyAdmitCommand("ROOM", string(detail.Handle)))
	}
	return change, err
}

// rotateContexts updates this host's nats CLI contexts after a key rotation, because their subject prefixes contain the
// old key.
func rotateContexts(a *App, from, to bus.UserKey) {
	if from == to { // the rotation was repeated, so there is nothing to update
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

// rotateOwnKey replaces the key of the --identity user with newKey. If the user is in encrypted rooms, it saves the old
// seed, so that a later command can transfer those rooms to the new key.
func rotateOwnKey(ctx context.Context, a *App, api *client.Client, identity *sig.Identity, newKey bus.UserKey) (bus.Change, error) {
	allRooms, err := api.AllRooms(ctx, bus.RoomQuery{})
	if err != nil {
		return bus.Change{}, err
	}

	var encryptedRooms []string
	for _, r := range allRooms { // include archived rooms, which are still readable
		if r.Encrypted && !r.Purged {
			encryptedRooms = append(encryptedRooms, string(r.Room))
		}
	}
	if len(encryptedRooms) == 0 {
		return api.RotateUser(ctx, identity.Key().NKey(), newKey)
	}

	admissions := signAdmissions(ctx, a, api, identity, newKey)
	undoSave, saveErr := savePreviousSeed(a)
	change, err := api.ReplaceKey(ctx, identity.Key().NKey(), newKey, admissions)
	switch {
	case err != nil && bus.CodeOf(err) != bus.Unavailable: // the key was definitely not replaced
		undoSave()
	case saveErr == nil:
		a.Infof("to keep access to your encrypted rooms %s, put the new key into %s. Your next command will transfer them to it",
			strings.Join(encryptedRooms, ", "), a.Settings.Identity)
	default:
		a.Warn(saveErr)
		a.Infof("keep the old key until you have transferred your encrypted rooms %s to the new key with: unibusctl room inherit OLD-KEY-FILE",
			strings.Join(encryptedRooms, ", "))
	}
	return change, err
}

// signAdmissions returns, for each of the user's encrypted rooms, a statement signed with the old key that admits
// newKey. Errors are only printed as warnings: without a statement, an owner of the room has to admit the new key.
func signAdmissions(ctx context.Context, a *App, api *client.Client, oldIdentity seal.Identity, newKey bus.UserKey) map[bus.RoomID][]byte {
	keys, err := NewRoomKeys(a, api, oldIdentity, trustFile(a))
	if err != nil {
		a.Warn(err)
		return nil
	}

	admissions, err := keys.Successor(ctx, newKey)
	if err != nil {
		a.Warn(err)
	}
	return admissions
}

// savePreviousSeed keeps a copy of the user's current seed (private key) before it is replaced. The old key is still
// needed afterwards, to transfer encrypted rooms to the new one. The seed is put at the top of a file next to the
// identity file. Calling undo reverts that change.
func savePreviousSeed(a *App) (undo func(), err error) {
	previousSeedsPath := a.Settings.Identity + previousSeedsSuffix
	noUndo := func() {}

	// Fail if the key comes from a credential, because there is then no identity file. RequireProfileFiles is called
	// only to build the error, which is never nil in that case. Its other error, for a CA that isn't in a file, is
	// deliberately ignored.
	if err := RequireProfileFiles(a, "transferring encrypted rooms to a new key"); a.UsesCredentialKey() {
		return noUndo, err
	}

	seed, err := userfile.ReadSecret(a.Settings.Identity)
	if err != nil {
		return noUndo, err
	}
	defer clear(seed)
	previousSeeds, err := userfile.ReadSecret(previousSeedsPath)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return noUndo, err
	}

	line := append(bytes.TrimSpace(seed), '\n')
	if bytes.HasPrefix(previousSeeds, line) { // already saved by an earlier attempt
		return noUndo, nil
	}
	if err := localfile.Replace(previousSeedsPath, slices.Concat(line, previousSeeds), 0o600); err != nil {
		return noUndo, err
	}

	// To undo, restore the file's old content, or remove it if there was none.
	return func() {
		if len(previousSeeds) == 0 {
			_ = os.Remove(previousSeedsPath)
			return
		}
		_ = localfile.Replace(previousSeedsPath, previousSeeds, 0o600)
	}, nil
}
