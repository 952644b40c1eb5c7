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

func (r *applier) storeSecret(s storedSecret) error {
	if err := json.NewEncoder(r.Secrets).Encode(s); err != nil {
		return fmt.Errorf("a new secret is lost, so renew or withdraw what the last step has created: %w", err)
	}
	return r.printLine("  its secret is in %s", r.SecretsName)
}

func (r *applier) reportHook(h *bus.HookCreated) error {
	made := appliedHook{Room: h.Hook.Room, Name: h.Hook.Name, Secret: h.Secret}
	if h.Hook.Signed {
		made.SignedPath = "/hooks/" + string(h.Hook.Handle)
		made.SigningSecret = bus.HookSigningKey(h.Secret)
	}
	if r.Secrets != nil {
		r.result.Hooks = append(r.result.Hooks, appliedHook{Room: made.Room, Name: made.Name})
		return r.storeSecret(storedSecret{Hook: &made})
	}
	r.result.Hooks = append(r.result.Hooks, made)
	err := r.printLine("  its secret, which is not shown again: %s", h.Secret)
	if h.Hook.Signed {
		err = errors.Join(err, r.printLine("  senders that sign post to %s, with the secret %s", made.SignedPath, made.SigningSecret))
	}
	return err
}

func (r *applier) reportInvite(i *bus.InviteCreated) error {
	if i.Reusable != nil {
		return r.reportReusableInvite(i)
	}
	made := appliedJoin{i.Handle, r.joinCommand(i.Token)}
	if r.Secrets != nil {
		r.result.Joins = append(r.result.Joins, appliedJoin{Handle: i.Handle})
		return r.storeSecret(storedSecret{Join: &made})
	}
	r.result.Joins = append(r.result.Joins, made)
	return r.printLine("  %s runs: %s", i.Handle, made.Join)
}

// reportReusableInvite discards the token unless it is asked for. It admits a whole fleet, the output of apply often is the log of a
// CI job, and some CI systems run their jobs in a terminal. An admin gets another token at any time.
func (r *applier) reportReusableInvite(i *bus.InviteCreated) error {
	public := appliedInvite{ID: i.ID, Handles: i.Reusable.Handles}
	made := public
	made.Token = i.Token
	made.Join = r.joinCommand(i.Token) + " --retry " + bus.BriefDuration(r.HostRetry)
	if r.ShowTokens {
		r.result.Invites = append(r.result.Invites, made)
		return r.printLine("  each host runs: %s", made.Join)
	}
	r.result.Invites = append(r.result.Invites, public)
	if r.Secrets != nil {
		return r.storeSecret(storedSecret{Invite: &made})
	}
	return r.printLine("  to get a token, run: %s", bus.Command("unibusctl invite renew %s --expires 30d", i.ID))
}
