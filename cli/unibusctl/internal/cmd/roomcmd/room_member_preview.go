package roomcmd

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/dialog"
)

// printRoomAddPlan prints what `room add` would do, for --dry-run.
func printRoomAddPlan(ctx context.Context, a *cmdutil.App, o roomAddOptions) error {
	var previews []bus.AccessPreview
	err := a.WithBackend(ctx, dialog.ChangeTimeout, func(ctx context.Context, b cmdutil.Backend) error {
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
			preview, err := b.PreviewMember(ctx, o.room, user, request.grant)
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

// checkRoomAdd runs before `room add` changes several users. It returns an error if any of their changes would be
// rejected.
func checkRoomAdd(ctx context.Context, a *cmdutil.App, o roomAddOptions) error {
	if len(o.users) == 1 {
		return nil
	}

	return a.WithBackend(ctx, dialog.ChangeTimeout, func(ctx context.Context, b cmdutil.Backend) error {
		if err := checkUsersExist(ctx, a, b, o.room, o.users); err != nil {
			return err
		}

		for _, user := range o.users {
			request, err := buildMemberRequest(ctx, a, b, user, o)
			if err != nil {
				return noteNothingChanged(user, err)
			}

			// A node without previews checks each change as it is made.
			if _, err := b.PreviewMember(ctx, o.room, user, request.grant); err != nil && !clierr.IsUnknownRoute(err) {
				return noteNothingChanged(user, err)
			}
		}
		return nil
	})
}

// noteNothingChanged returns err, which has stopped a command for several users at user, before any change. The error
// says that none of them was changed.
func noteNothingChanged(user string, err error) error {
	rejection, isBusError := errors.AsType[*bus.Error](err)
	if !isBusError || !cmdutil.IsRejection(err) {
		return err
	}
	return bus.E(rejection.Code, "nothing was changed, because the change for %s would fail: %w", user, err).
		WithHint("%s", bus.ShellLiteral(rejection.Hint))
}
