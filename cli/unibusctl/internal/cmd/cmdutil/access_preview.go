package cmdutil

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/grantcheck"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/internal/wording"
)

// This file shows a user's access before and after a command, for --dry-run.

// IsAttended reports whether a person at a terminal can be asked for confirmation. Commands use it for prompts that
// must not block a script, even one that runs without --yes.
func IsAttended(a *App) bool { return !a.Yes && a.CanConfirm() && a.IsPretty() }

// PrintAccessPlan prints the result of --dry-run for a command that gives access. what is a phrase that follows
// "would". details are further lines, which come before the previews.
func PrintAccessPlan(a *App, what string, details []string, previews ...bus.AccessPreview) error {
	details = append([]string{}, details...) // JSON has [] rather than null
	for _, preview := range previews {
		for _, warning := range permissionWarnings(preview) {
			a.Infof("WARNING: account %s: %s", preview.Account, warning)
		}
		details = append(details, describePreview(preview)...)
	}

	if a.JSON {
		return a.Print(map[string]any{"dry_run": true, "what": what, "details": details, "access": append([]bus.AccessPreview{}, previews...)}, nil)
	}
	return a.PrintPlan(what, details...)
}

// permissionWarnings returns the warnings about the account permissions that a user would have, such as likely typing
// mistakes.
func permissionWarnings(preview bus.AccessPreview) (warnings []string) {
	for _, period := range preview.After {
		if period.Rights != nil {
			warnings = append(warnings, grantcheck.Warnings(*period.Rights)...)
		}
	}
	return slices.Compact(slices.Sorted(slices.Values(warnings)))
}

// ExplainDryRunError returns the error to report if the preview for --dry-run has failed with err.
func ExplainDryRunError(err error) error {
	if !clierr.IsUnknownRoute(err) {
		return err
	}
	return bus.E(bus.Conflict, "--dry-run can't show the result, because this node's release is too old. Nothing was changed").
		WithHint("upgrade the cluster: unibusctl help upgrade")
}

// IsRejection reports whether err is the cluster's decision against a request, as opposed to a failure to decide.
func IsRejection(err error) bool {
	return slices.Contains([]bus.Code{bus.NotFound, bus.Forbidden, bus.Invalid, bus.Conflict}, bus.CodeOf(err))
}

// describePreview returns a heading, and a line each for the access before and after.
func describePreview(preview bus.AccessPreview) []string {
	return []string{
		fmt.Sprintf("Access of %s to %s", previewUser(preview), previewTarget(preview)),
		"Before: " + describePeriods(preview.Before),
		"After:  " + describePeriods(preview.After),
	}
}

func previewUser(preview bus.AccessPreview) string {
	if preview.Handle == bus.HandlePlaceholder { // the user will choose their name when they join
		return "the new user"
	}
	return string(preview.Handle)
}

func previewTarget(preview bus.AccessPreview) string {
	if preview.Room != "" {
		return "room " + string(preview.Room)
	}
	return "account " + string(preview.Account)
}

// describePeriods describes present and future access on one line, such as "full, until TIME; then subscribe-only".
func describePeriods(periods []bus.AccessPeriod) string {
	const noAccess = "no access"
	var parts []string
	var previousEnd *time.Time // nil before the first period

	for _, period := range periods {
		if isAfterGap := period.From != nil && (previousEnd == nil || period.From.After(*previousEnd)); isAfterGap {
			parts = append(parts, noAccess+" until "+wording.FormatTime(period.From))
		}
		parts = append(parts, describePeriod(period))
		previousEnd = period.ExpiresAt
	}

	if len(periods) == 0 || previousEnd != nil {
		parts = append(parts, noAccess)
	}
	return strings.Join(parts, "; then ")
}

func describePeriod(period bus.AccessPeriod) string {
	text := string(period.Role)
	if period.Rights != nil {
		text = describeRights(*period.Rights)
	}
	if period.Topics != nil {
		text += " (" + period.Topics.String() + ")"
	}
	if period.MaxConnections != 0 {
		text += ", " + period.MaxConnections.String()
	}
	if period.Invited {
		text += ", once they accept"
	}
	if period.ByGroup {
		text += ", through a group"
	}
	if period.Through != "" {
		text += ", while in room " + string(period.Through)
	}
	if period.ExpiresAt != nil {
		text += ", until " + wording.FormatTime(period.ExpiresAt)
	}
	return text
}

// describeRights describes account permissions. Unlike their String method, it spells out that a missing allow list
// allows every subject.
func describeRights(rights bus.AccountRights) string {
	if rights.Mode != bus.AccountPatterns || rights.IsSubscribeOnly() {
		return rights.String()
	}

	isOpen := func(p bus.SubjectPatterns) bool { return len(p.Allow) == 0 && !slices.Contains(p.Deny, ">") }
	publish, subscribe := rights.Permissions()
	if isOpen(publish) {
		rights.Publish.Allow = []string{">"}
	}
	if isOpen(subscribe) {
		rights.Subscribe.Allow = []string{">"}
	}
	return rights.String()
}
