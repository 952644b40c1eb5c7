package access

import (
	"encoding/json"
	"errors"
	"fmt"

	"unibus.internal/bus"
)

// This file hands over the secrets that steps create. The cluster shows each only once.

// appliedInvite is a reusable invite that has got a token.
type appliedInvite struct {
	ID      string `json:"id"`
	Handles string `json:"handles"`
	Token   string `json:"token,omitempty"`
	Join    string `json:"join,omitempty"`
}

// storedSecret is a line of ApplyOptions.Secrets. One field is set.
type storedSecret struct {
	Join   *appliedJoin   `json:"join,omitempty"`
	Hook   *appliedHook   `json:"hook,omitempty"`
	Invite *appliedInvite `json:"invite,omitempty"`
}

func (a *applier) storeSecret(s storedSecret) error {
	if err := json.NewEncoder(a.Secrets).Encode(s); err != nil {
		return fmt.Errorf("a new secret is lost because it couldn't be written, so renew or withdraw the hook or invite created "+
			"by the last step: %w", err)
	}
	return a.printLine("  its secret is in %s", a.SecretsName)
}

func (a *applier) reportHook(h *bus.HookCreated) error {
	made := appliedHook{Room: h.Hook.Room, Name: h.Hook.Name, Secret: h.Secret}
	if h.Hook.Signed {
		made.SignedPath = "/hooks/" + string(h.Hook.Handle)
		made.SigningSecret = bus.HookSigningKey(h.Secret)
	}
	if a.Secrets != nil {
		a.result.Hooks = append(a.result.Hooks, appliedHook{Room: made.Room, Name: made.Name})
		return a.storeSecret(storedSecret{Hook: &made})
	}
	a.result.Hooks = append(a.result.Hooks, made)
	err := a.printLine("  its secret, which is not shown again: %s", h.Secret)
	if h.Hook.Signed {
		err = errors.Join(err, a.printLine("  senders that sign post to %s, with the secret %s", made.SignedPath, made.SigningSecret))
	}
	return err
}

func (a *applier) reportInvite(i *bus.InviteCreated) error {
	if i.Reusable != nil {
		return a.reportReusableInvite(i)
	}
	made := appliedJoin{i.Handle, a.joinCommand(i.Token)}
	if a.Secrets != nil {
		a.result.Joins = append(a.result.Joins, appliedJoin{Handle: i.Handle})
		return a.storeSecret(storedSecret{Join: &made})
	}
	a.result.Joins = append(a.result.Joins, made)
	return a.printLine("  %s runs: %s", i.Handle, made.Join)
}

// reportReusableInvite reports a reusable invite, and discards its token unless the caller has asked for it. The token admits a
// whole fleet, the output of apply often ends up in the log of a CI job, and some CI systems even run their jobs in a terminal. An
// admin can get a new token at any time.
func (a *applier) reportReusableInvite(i *bus.InviteCreated) error {
	public := appliedInvite{ID: i.ID, Handles: i.Reusable.Handles}
	made := public
	made.Token = i.Token
	made.Join = a.joinCommand(i.Token) + " --retry " + bus.BriefDuration(a.HostRetry)
	if a.ShowTokens {
		a.result.Invites = append(a.result.Invites, made)
		return a.printLine("  each host runs: %s", made.Join)
	}
	a.result.Invites = append(a.result.Invites, public)
	if a.Secrets != nil {
		return a.storeSecret(storedSecret{Invite: &made})
	}
	return a.printLine("  to get a token, run: %s", bus.Command("unibusctl invite renew %s --expires 30d", i.ID))
}
