package accessapply

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessplan"
	"unibus.internal/internal/control/record"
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

// checkSecretsHaveDestination returns an error if applying p would print a secret into a log, although the caller hasn't
// asked for that. Some CI systems run their jobs in a terminal, but they all set the variable CI.
func (a *applier) checkSecretsHaveDestination(p accessplan.Plan) *bus.Error {
	isWatchedByPerson := a.IsStdoutTerminal() && a.Getenv("CI") == ""
	i := slices.IndexFunc(p.Steps, func(s accessplan.Step) bool { return s.ShowsSecret })
	if i < 0 || isWatchedByPerson || a.Secrets != nil || a.ShowTokens {
		return nil
	}
	return bus.E(bus.Invalid, "the step %q creates a secret, and the output may be going to a log", p.Steps[i].Description).
		WithHint("add --secrets-out FILE to save new secrets in a private file, or --secrets-out - to print them")
}

func (a *applier) storeSecret(s storedSecret) error {
	if err := json.NewEncoder(a.Secrets).Encode(s); err != nil {
		return fmt.Errorf("a new secret is lost because it couldn't be written, so renew or withdraw the hook or invite created "+
			"by the last step: %w", err)
	}
	return a.printLine("  its secret is in %s", a.SecretsName)
}

// reportHook hands over the secret of a new webhook. It writes the secret to a.Secrets if that is set, and otherwise
// prints it and adds it to the result.
func (a *applier) reportHook(created *bus.HookCreated) error {
	withSecret := appliedHook{Room: created.Hook.Room, Name: created.Hook.Name, Secret: created.Secret}
	if created.Hook.Signed {
		withSecret.SignedPath = "/hooks/" + string(created.Hook.Handle)
		withSecret.SigningSecret = record.HookSigningKey(created.Secret)
	}

	if a.Secrets != nil {
		a.result.Hooks = append(a.result.Hooks, appliedHook{Room: withSecret.Room, Name: withSecret.Name})
		return a.storeSecret(storedSecret{Hook: &withSecret})
	}

	a.result.Hooks = append(a.result.Hooks, withSecret)
	err := a.printLine("  its secret, which is not shown again: %s", created.Secret)
	if created.Hook.Signed {
		err = errors.Join(err, a.printLine("  senders that sign post to %s, with the secret %s", withSecret.SignedPath, withSecret.SigningSecret))
	}
	return err
}

// reportInvite hands over the join command of a new invite, which contains its secret token. It writes the command to
// a.Secrets if that is set, and otherwise prints it and adds it to the result.
func (a *applier) reportInvite(invite *bus.InviteCreated) error {
	if invite.Reusable != nil {
		return a.reportReusableInvite(invite)
	}

	join := appliedJoin{invite.Handle, a.joinCommand(invite.Token)}
	if a.Secrets != nil {
		a.result.Joins = append(a.result.Joins, appliedJoin{Handle: invite.Handle})
		return a.storeSecret(storedSecret{Join: &join})
	}

	a.result.Joins = append(a.result.Joins, join)
	return a.printLine("  %s runs: %s", invite.Handle, join.Join)
}

// reportReusableInvite reports a new reusable invite. It discards the token unless the caller asked to show it or to
// write it to a.Secrets.
//
// The token admits a whole fleet, the output of apply often ends up in the log of a CI job, and some CI systems even
// run their jobs in a terminal. An admin can get a new token at any time.
func (a *applier) reportReusableInvite(invite *bus.InviteCreated) error {
	withoutToken := appliedInvite{ID: invite.ID, Handles: invite.Reusable.Handles}
	withToken := withoutToken
	withToken.Token = invite.Token
	withToken.Join = a.joinCommand(invite.Token) + " --retry " + bus.BriefDuration(a.HostRetry)

	if a.ShowTokens {
		a.result.Invites = append(a.result.Invites, withToken)
		return a.printLine("  each host runs: %s", withToken.Join)
	}

	a.result.Invites = append(a.result.Invites, withoutToken)
	if a.Secrets != nil {
		return a.storeSecret(storedSecret{Invite: &withToken})
	}
	return a.printLine("  to get a token, run: %s", bus.Command("unibusctl invite renew %s --expires 30d", invite.ID))
}
