package cmdutil

import (
	"strings"

	"github.com/urfave/cli/v2"
)

func ForceFlag(to *bool) cli.Flag {
	return &cli.BoolFlag{Name: "force", Usage: "replace existing files", Destination: to}
}

// WholeValues collects the values of a RepeatableFlag, without splitting them at commas.
type WholeValues []string

func (w *WholeValues) Set(s string) error {
	*w = append(*w, s)
	return nil
}

func (w *WholeValues) String() string { return strings.Join(*w, " ") }

// RepeatableFlag is a flag that may be given more than once. A StringSliceFlag would split its values at commas.
type RepeatableFlag struct{ cli.GenericFlag }

func (*RepeatableFlag) IsSliceFlag() bool { return true }
