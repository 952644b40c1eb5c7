package recovery

import (
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
)

// AdminAction is what must be done to make an operator's key an admin's key.
type AdminAction string

const (
	AdminKept     AdminAction = "kept"
	AdminAdded    AdminAction = "added"
	AdminReplaced AdminAction = "replaced"
)

// DecideAdmin decides how to make key an admin's key. holder is the user who has the wanted username, or nil. It
// returns an error rather than let a mistyped username take over a user, promote one, or undo a revocation. mayReplace
// allows an existing admin's key to be replaced.
func DecideAdmin(holder *bus.UserInfo, key bus.UserKey, mayReplace bool) (AdminAction, error) {
	switch {
	case holder == nil:
		return AdminAdded, nil
	case holder.Status != bus.Active || holder.Expired:
		return "", bus.E(bus.Conflict, "user %s no longer has access, or is suspended", holder.Handle).WithHint("choose another --handle")
	case holder.Role != bus.Admin:
		return "", bus.E(bus.Conflict, "user %s exists, but is not an admin", holder.Handle).
			WithHint("choose another --handle, or first: unibusctl --direct user set %s --role admin", holder.Handle)
	case holder.SignPub == key:
		return AdminKept, nil
	case !mayReplace:
		return "", bus.E(bus.Conflict, "the admin %s has another key registered, which doesn't match the key on this computer", holder.Handle).
			WithHint("if you are that admin, pass your key with --identity FILE, or revoke the old key with --replace-key. Otherwise, " +
				"choose another --handle")
	}
	return AdminReplaced, nil
}

// DescribeTakeover tells the operator what restoring under the username handle does to the backup's admins. With the
// wrong username, the key on the operator's lost computer would stay valid unnoticed.
func DescribeTakeover(admins []bus.Handle, handle bus.Handle) string {
	if slices.Contains(admins, handle) {
		return fmt.Sprintf("you get a new key as the admin %s, whose former key is revoked", handle)
	}
	return fmt.Sprintf("you become a NEW admin, %s: the backup has no admin of that name", handle)
}

// DescribeOtherAdmins returns a warning that lists the admins other than handle, whose keys stay valid after a restore.
// It returns "" if there are none.
func DescribeOtherAdmins(admins []bus.Handle, handle bus.Handle) string {
	var others []string
	for _, admin := range admins {
		if admin != handle {
			others = append(others, string(admin))
		}
	}

	if len(others) == 0 {
		return ""
	}
	return "these admins keep their keys registered, even if their machines are lost: " + strings.Join(others, ", ")
}
