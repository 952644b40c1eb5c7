package main

import (
	"context"
	"testing"

	"unibus.internal/cli/unibusctl/internal/cmd/cmdtest"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
)

// The most used outputs, by the command line that shows them.
func TestTerminalScreens(t *testing.T) {
	all := map[string]func(a *cmdutil.App) error{
		"--help": func(a *cmdutil.App) error {
			a.Syntax = commandSyntax()
			return a.Run(context.Background(), rootCommand(a), []string{"--help"}, nil)
		},
		"room --help": func(a *cmdutil.App) error {
			a.Syntax = commandSyntax()
			return a.Run(context.Background(), rootCommand(a), []string{"room", "--help"}, nil)
		},
		"pub, two down": func(*cmdutil.App) error {
			health, _ := cmdtest.Cluster(2)
			return quorumError(nodes.Assess(nodes.Evidence{Health: health}, cmdtest.Now))
		},
	}
	cmdtest.CheckScreens(t, all)
}
