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

// This file parses a configuration that is not one of unibus.

// UnsetVariableError says that neither a configuration nor the environment has a usable value for a variable. Its text omits the
// name, which may be a password that begins with a dollar sign.
type UnsetVariableError struct {
	Name string
	At   string // FILE:LINE
}

func (e *UnsetVariableError) Error() string { return e.At + ": the variable on this line has no value" }

// ParseForeignConf parses a configuration and its includes as nats-server does. Each value in the result has the methods Value, Line,
// SourceFile and IsUsedVariable. An error names the place and the cause, and quotes no value, because any may be a secret.
//
// The parser stops at the first variable without a value. So define is first called for each that a file may use and the environment lacks.
func ParseForeignConf(path string, define func(variable string)) (tree map[string]any, err error) {
	defer func() {
		if recover() != nil { // the parser panics on some unbalanced brackets
			err = bus.E(bus.Invalid, "%s: the nats-server configuration parser cannot read this file, or a file that it includes", path).
				WithHint("check its brackets and quotes")
		}
	}()
	c := &confFile{rawValues: map[confKey]string{}}
	c.beforeParse = func(text string) {
		for _, match := range variablePattern.FindAllStringSubmatch(text, -1) {
			if !isInEnvironment(match[1]) {
				define(match[1])
			}
		}
	}
	tree, err = c.parseFile(path, confPos{path, 1}, nil, &confBlock{blocks: map[string]confPos{}})
	var wrong *confError
	if !errors.As(err, &wrong) {
		return tree, err
	}
	at := fmt.Sprintf("%s:%d", wrong.pos.file, wrong.pos.line)
	switch {
	case wrong.variable != "":
		return nil, &UnsetVariableError{Name: wrong.variable, At: at}
	case wrong.readErr != nil:
		return nil, bus.E(bus.Invalid, "%w", wrong.readErr).WithHint("%s", bus.ShellLiteral(wrong.fix))
	case numberErrorPattern.MatchString(wrong.problem): // the parser gives no line for these
		return nil, bus.E(bus.Invalid, "%s: a value starts like a number or a date, but is invalid or too large", wrong.pos.file).
			WithHint("put the value in quotes")
	case strings.HasPrefix(wrong.problem, "config is invalid"):
		return nil, bus.E(bus.Invalid, "%s: the last setting has no value, or this is not a nats-server configuration file", wrong.pos.file)
	}
	return nil, bus.E(bus.Invalid, "%s: %s", at, quotedInputPattern.ReplaceAllString(wrong.problem, "")).WithHint("%s", bus.ShellLiteral(wrong.fix))
}

// isInEnvironment reports whether the environment has a value for a variable that the parser can read.
func isInEnvironment(variable string) bool {
	value, isSet := os.LookupEnv(variable)
	if !isSet {
		return false
	}
	_, err := conf.Parse("value=" + value)
	return err == nil
}

var (
	variablePattern    = regexp.MustCompile(`\$([^\s,;}\]'"]+)`)
	numberErrorPattern = regexp.MustCompile(`^(integer|float|expected (integer|float|Zulu|boolean))`)

	// quotedInputPattern matches the end of a message of the parser, from its first quotation of the input on.
	quotedInputPattern = regexp.MustCompile(`(?s),? (but got |not )?'.*`)
)
