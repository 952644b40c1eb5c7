package lint

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"strings"

	"github.com/nats-io/nats-server/v2/conf"

	"unibus.internal/bus"
)

// This file parses the configuration of a nats-server that unibus doesn't manage.

// UnsetVariableError reports that neither a configuration nor the environment has a usable value for a variable. Its
// text omits the name, which may be a password that begins with a dollar sign.
type UnsetVariableError struct {
	Name string
	At   string // FILE:LINE
}

func (e *UnsetVariableError) Error() string { return e.At + ": the variable on this line has no value" }

// ParseForeignConf parses a configuration that unibus didn't generate, and its includes, as nats-server does. Each
// value in the result has the methods Value, Line, SourceFile and IsUsedVariable. Errors give the position and the
// cause, but don't quote values, which may be secrets.
//
// The parser looks up $VARIABLES in the process's environment, and stops at the first that is unset. So defineEnvVar is
// called beforehand with each such name, and can set it in the environment.
func ParseForeignConf(path string, defineEnvVar func(variable string)) (map[string]any, error) {
	tree, err := parseWithVariables(path, defineEnvVar)
	var confErr *confError
	if !errors.As(err, &confErr) {
		return tree, err
	}

	// Reword the error so that it contains none of the input.
	at := fmt.Sprintf("%s:%d", confErr.pos.file, confErr.pos.line)
	switch {
	case confErr.variable != "":
		return nil, &UnsetVariableError{Name: confErr.variable, At: at}
	case confErr.readErr != nil:
		return nil, bus.E(bus.Invalid, "%w", confErr.readErr).WithHint("%s", bus.ShellLiteral(confErr.fix))
	case numberErrorPattern.MatchString(confErr.problem): // the parser gives no line for these
		return nil, bus.E(bus.Invalid, "%s: a value starts like a number or a date, but is invalid or too large", confErr.pos.file).
			WithHint("put the value in quotes")
	case strings.HasPrefix(confErr.problem, "config is invalid"):
		return nil, bus.E(bus.Invalid, "%s: the last setting has no value, or this is not a nats-server configuration file", confErr.pos.file)
	}
	return nil, bus.E(bus.Invalid, "%s: %s", at, quotedInputPattern.ReplaceAllString(confErr.problem, "")).WithHint("%s",
		bus.ShellLiteral(confErr.fix))
}

func parseWithVariables(path string, defineEnvVar func(variable string)) (map[string]any, error) {
	c, err := scanConf(path)
	if err != nil {
		return nil, err
	}
	for name, isDefined := range c.variables {
		if !isDefined {
			defineEnvVar(name)
		}
	}
	return c.parse(path)
}

// isInEnvironment reports whether the environment sets variable to a value that nats-server's parser accepts.
func isInEnvironment(variable string) bool {
	value, isSet := os.LookupEnv(variable)
	if !isSet {
		return false
	}
	_, err := conf.Parse("value=" + value)
	return err == nil
}

var (
	numberErrorPattern = regexp.MustCompile(`^(integer|float|expected (integer|float|Zulu|boolean))`)

	// quotedInputPattern matches the end of a parser error, starting where it first quotes the input.
	quotedInputPattern = regexp.MustCompile(`(?s),? (but got |not )?'.*`)
)
