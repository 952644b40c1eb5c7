package roomcmd

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/term"
)

// printRoomAddPlan prints what `room add` would do, for --dry-run.
func printRoomAddPlan(ctx context.Context, a *cmdutil.App, o roomAddOptions) error {
	var previews []bus.AccessPreview
	err := a.WithBackend(ctx, term.ChangeTimeout, func(ctx context.Context, b cmdutil.Backend) error {
		if len(o.users) > 1 {
			if err := checkUsersExist(ctx, a, b, o.room, o.users); err != nil {
				return err
			}
		}

		for _, user := range o.users {
			request, err := buildMemberRequest(ctx, a, b, user, o)
			if err != nil {
				return err
			}
			preview, err := o.preview(ctx, b, user, request.grant)
			if err != nil {
				return cmdutil.ExplainDryRunError(err)
			}
			previews = append(previews, preview)
		}
		return nil
	})
	if err != nil {
		return err
	}
	return cmdutil.PrintAccessPlan(a, fmt.Sprintf("add %s to room %s", strings.Join(o.users, ", "), o.room), nil /* details */, previews...)
}

// printApprovalPlan prints what `room approve` would do, for --dry-run.
func printApprovalPlan(ctx context.Context, a *cmdutil.App, id bus.RoomID, user string) error {
	if err := cmdutil.RequireAPI(a); err != nil { // so the backend below is the API client
		return err
	}
	return a.ReadBackend(ctx, func(ctx context.Context, b cmdutil.Backend) error {
		grant, err := b.(*client.Client).RequestedGrant(ctx, id, user)
		if err != nil {
			return err
		}
		preview, err := b.PreviewMember(ctx, id, user, grant)
		if err != nil {
			return cmdutil.ExplainDryRunError(err)
		}
		return cmdutil.PrintAccessPlan(a, fmt.Sprintf("approve the request of %s for room %s", user, id), nil /* details */, preview)
	})
}

// checkRoomAdd runs before `room add` changes anything. For several users, it returns an error if any of their changes
// would be rejected. It also warns of access that the flags don't name, and asks a person at a terminal to confirm it.
func checkRoomAdd(ctx context.Context, a *cmdutil.App, o roomAddOptions) error {
	hasSeveralUsers := len(o.users) > 1
	if !hasSeveralUsers && !o.mayImplyAccess() {
		return nil
	}

	var previews []bus.AccessPreview
	err := a.WithBackend(ctx, term.ChangeTimeout, func(ctx context.Context, b cmdutil.Backend) error {
		if hasSeveralUsers {
			if err := checkUsersExist(ctx, a, b, o.room, o.users); err != nil {
				return err
			}
		}

		for _, user := range o.users {
			request, err := buildMemberRequest(ctx, a, b, user, o)
			if err != nil {
				return noteNothingChanged(o.users, user, err)
			}

			// The flags' defaults can give unexpected access only if the user is already a member or invited.
			mayImplyAccess := o.mayImplyAccess() && request.current.Status != ""
			if !mayImplyAccess && !hasSeveralUsers {
				continue
			}

			preview, err := o.preview(ctx, b, user, request.grant)
			switch {
			case err == nil:
				previews = append(previews, preview)
			case cmdutil.IsPreviewUnsupported(err) && !mayImplyAccess: // an older node checks each change as it is made
			case hasSeveralUsers && !cmdutil.IsPreviewUnsupported(err):
				return noteNothingChanged(o.users, user, err)
			default:
				if err := cmdutil.TolerateFailedPreview(a, user, err); err != nil {
					return err
				}
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	return cmdutil.ConfirmImpliedAccess(a, previews...)
}

// mayImplyAccess reports whether the flags leave the role or the expiry to a default.
func (o roomAddOptions) mayImplyAccess() bool { return !o.roleIsSet || o.expires == nil }

// preview returns user's access before and after grant. It adds what the cluster can't know: that a higher role comes
// from the default of --role.
func (o roomAddOptions) preview(ctx context.Context, b cmdutil.Backend, user string, grant bus.MemberGrant) (bus.AccessPreview, error) {
	preview, err := b.PreviewMember(ctx, o.room, user, grant)
	if err != nil || o.roleIsSet || len(preview.Before) == 0 || len(preview.After) == 0 {
		return preview, err
	}

	if oldRole, newRole := preview.Before[0].Role, preview.After[0].Role; newRole.Rank() > oldRole.Rank() {
		preview.Implied = append(preview.Implied, bus.ImpliedAccess{
			Kind: bus.ImpliedRole, Text: fmt.Sprintf("be promoted from %s to %s, the default of --role", oldRole, newRole),
		})
	}
	return preview, nil
}

// noteNothingChanged returns err, which has stopped a command at user before any change. If the command names several
// users, the error says that none of them was changed.
func noteNothingChanged(users []string, user string, err error) error {
	rejection, isBusError := errors.AsType[*bus.Error](err)
	if len(users) == 1 || !isBusError || !cmdutil.IsRejection(err) {
		return err
	}
	return bus.E(rejection.Code, "nothing was changed, because the change for %s would fail: %w", user, err).
		WithHint("%s", bus.ShellLiteral(rejection.Hint))
}
