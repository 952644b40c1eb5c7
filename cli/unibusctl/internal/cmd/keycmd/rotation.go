package keycmd

import (
	"context"
	"strings"

	"github.com/urfave/cli/v2"

	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

// This file has the code that key rotations and CA rotations share.

func stageFlag(to *string) cli.Flag {
	return &cli.StringFlag{
		Name: "stage", Usage: "run only one stage of the rotation: `trust|issue|retire`",
		Action: cmdutil.ParseInto(to, cmdutil.OneOf("--stage", pki.Stages()...)),
	}
}

// rotation runs the stages of a key or CA rotation. It stores no progress: the files and the nodes show what is left to
// do.
type rotation struct {
	subject string   // such as "the client CA"
	stages  []string // the stages that this run carries out
	details []string // further lines of the plan
	resumed []string // the secrets whose replacements were created by an earlier run
	// runStage changes the cluster directory, and then the nodes. It locks the nodes and writes the audit log itself.
	runStage func(ctx context.Context, stage string) error
}

var stagePurposes = map[string]string{
	pki.StageTrust:  "the nodes accept both the old and the new one",
	pki.StageIssue:  "the nodes start using the new one",
	pki.StageRetire: "the nodes stop accepting the old one",
}

// run shows the plan, asks for confirmation once, and carries out the stages. If it is interrupted, `unibusctl status`
// shows the command to run again.
func (r rotation) run(ctx context.Context, a *cmdutil.App) error {
	lines := []string{"Stages to replace " + r.subject + ":"}
	for _, stage := range r.stages {
		lines = append(lines, "- "+stage+": "+stagePurposes[stage])
	}
	if len(r.resumed) > 0 {
		lines = append(lines, "This continues an earlier rotation of "+strings.Join(r.resumed, ", ")+".")
	}

	if err := a.ConfirmPlan(append(lines, r.details...), "replace "+r.subject+"?"); err != nil {
		return err
	}
	a.Yes = true // the stages don't ask again

	act := func(ctx context.Context, _ remote.Lock) error {
		for i, stage := range r.stages {
			a.Infof("[%d/%d] Stage %s", i+1, len(r.stages), stage)
			if err := r.runStage(ctx, stage); err != nil {
				return err
			}
		}
		return nil
	}
	// operation.Run records the unfinished command under this name. The name depends only on the subject, so that a
	// repeated command clears the record whatever its other flags are.
	action := "rotate " + r.subject
	return operation.Run(ctx, &a.Console, operation.Operation{
		Action: action, Finishes: []string{action},
		Plan: func(context.Context) (operation.Plan, error) { return operation.Plan{Act: act}, nil },
	})
}

// reportDone prints the result, and what the operator must still do.
func (r rotation) reportDone(a *cmdutil.App) error {
	if len(r.resumed) > 0 {
		a.WarnAlways("an earlier run created the replacement for %s. If someone who should no longer have access may have copied it, "+
			"run this command again to generate another replacement", strings.Join(r.resumed, ", "))
	}

	a.Infof("Your recovery file is outdated now, and doesn't work with the new keys. Finish with these commands, and give the new file " +
		"to the other operators:")
	a.Infof("  unibusctl recovery create --out FILE")
	a.Infof("  unibusctl backup now")
	return a.PrintResult(map[string]any{"done": true, "stages": r.stages}, "Replaced %s (stages: %s).", r.subject, strings.Join(r.stages, ", "))
}
