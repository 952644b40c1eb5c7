package offboard

import (
	"context"
	"fmt"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/consequence"
)

// Cluster is the part of the admin API that ends and keeps secrets.
type Cluster interface {
	UserSource
	KeepSecrets(ctx context.Context, user string) (bus.Change, error)
	PatchUser(ctx context.Context, user string, p bus.UserPatch) (bus.Change, error)
	RevokeUser(ctx context.Context, user string, onlyThisKey bool) (bus.Change, error)
	RevokeLoginToken(ctx context.Context, id string) (bus.Change, error)
	RevokeHook(ctx context.Context, id bus.RoomID, name bus.HookName) (bus.Change, error)
	EndOldHookSecrets(ctx context.Context, id bus.RoomID, name bus.HookName) (bus.Change, error)
	WithdrawInvite(ctx context.Context, id string) (info bus.InviteInfo, already bool, err error)
}

// Secret is one working key, token, webhook secret or invite, with the change that ends it.
type Secret struct {
	Action string // what ends it, such as "disable the key of machine orders"

	key    string                        // nkey of the machine user, if the secret is a key
	isUsed func(bus.ConnectionInfo) bool // nil if no NATS connection can use the secret
	end    func(context.Context, Cluster) (bus.Change, error)
}

// ListSecrets returns the secrets in c. Keys come first, because a key can create more secrets until it is ended.
func ListSecrets(c bus.Credentials) (secrets []Secret) {
	for _, u := range c.Keys {
		secrets = append(secrets, keySecret(u))
	}
	for _, t := range c.Tokens {
		secrets = append(secrets, Secret{
			Action: "revoke " + consequence.DescribeToken(t),
			isUsed: func(conn bus.ConnectionInfo) bool { return conn.Token == t.ID },
			end:    func(ctx context.Context, c Cluster) (bus.Change, error) { return c.RevokeLoginToken(ctx, t.ID) },
		})
	}
	for _, h := range c.Hooks {
		secrets = append(secrets, hookSecret(h))
	}
	for _, i := range c.Invites {
		secrets = append(secrets, Secret{Action: "withdraw invite " + i.ID, end: func(ctx context.Context, c Cluster) (bus.Change, error) {
			_, _, err := c.WithdrawInvite(ctx, i.ID)
			return bus.Change{What: "withdrew invite " + i.ID, Verified: true}, err
		}})
	}
	return secrets
}

func keySecret(machine bus.UserInfo) Secret {
	if machine.Role == bus.Admin || machine.Kind().UsesSSO() { // their keys can't be disabled
		return Secret{
			Action: fmt.Sprintf("revoke machine %s (%s), with all its logins", machine.Handle, machine.Role), key: machine.NKey,
			isUsed: func(conn bus.ConnectionInfo) bool { return conn.NKey == machine.NKey },
			end: func(ctx context.Context, c Cluster) (bus.Change, error) {
				return c.RevokeUser(ctx, machine.NKey, false /* onlyThisKey */)
			},
		}
	}

	return Secret{
		Action: fmt.Sprintf("disable the key of machine %s", machine.Handle), key: machine.NKey,
		isUsed: func(conn bus.ConnectionInfo) bool {
			return conn.NKey == machine.NKey && conn.Token == "" && conn.Workload == ""
		},
		end: func(ctx context.Context, c Cluster) (bus.Change, error) {
			return c.PatchUser(ctx, machine.NKey, bus.UserPatch{DisableKey: true})
		},
	}
}

func hookSecret(h bus.HookInfo) Secret {
	if h.SeenOnlyOld { // the sender may already use the new secret, which the user doesn't know
		return Secret{
			Action: fmt.Sprintf("end the old secret of hook %s of room %s", h.Name, h.Room),
			end: func(ctx context.Context, c Cluster) (bus.Change, error) {
				return c.EndOldHookSecrets(ctx, h.Room, h.Name)
			},
		}
	}
	return Secret{
		Action: fmt.Sprintf("revoke hook %s of room %s", h.Name, h.Room),
		end:    func(ctx context.Context, c Cluster) (bus.Change, error) { return c.RevokeHook(ctx, h.Room, h.Name) },
	}
}

// IsLogin reports whether NATS clients log in with the secret. Webhooks and invites are used without a connection.
func (s Secret) IsLogin() bool { return s.isUsed != nil }

// ConnectionsIn returns those of the connections that ending the secret would close.
func (s Secret) ConnectionsIn(connections []bus.ConnectionInfo) (closed []bus.ConnectionInfo) {
	if !s.IsLogin() {
		return nil
	}
	for _, conn := range connections {
		if s.isUsed(conn) {
			closed = append(closed, conn)
		}
	}
	return closed
}
