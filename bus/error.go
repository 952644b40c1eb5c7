package bus

import (
	"errors"
	"fmt"
	"strings"
)

// Code is the kind of an error. The codes never change, because the API's problem
// documents (urn:unibus:error:<code>) and the exit codes of unibusctl are based on
// them.
type Code string

// The error codes. An unknown error is treated as Internal. Such an error is not an answer: callers must not conclude from
// it that something is allowed or absent.
const (
	Invalid         Code = "invalid"         // the request can never succeed as written
	Unauthenticated Code = "unauthenticated" // the caller did not prove their identity
	Forbidden       Code = "forbidden"       // the caller is known, but not allowed to do this
	NotFound        Code = "not_found"       // definitely absent; a timeout never has this code
	Conflict        Code = "conflict"        // the current state does not allow the request
	Unavailable     Code = "unavailable"     // no quorum, lease or response, so the result is unknown; retry
	Internal        Code = "internal"        // a bug or failure in unibus
)

// Error is the error type of the API, the SDK and the services. Msg is for the caller
// and never contains a secret. Err is for the log only.
type Error struct {
	Code Code
	Msg  string // one line in lower case, for the caller
	Hint string // the next command to run, or empty
	Err  error  // the cause, for logs; may be nil

	Reason ErrorReason // may be empty; read it with ReasonOf
	Room   RoomID      // the room that Reason is about, if any
}

// E returns an Error with the given code and a formatted message. A cause formatted with %w is visible to errors.Is and
// errors.As. The message passes through [RedactSecrets].
func E(code Code, format string, args ...any) *Error {
	err := fmt.Errorf(format, args...)
	message := strings.ReplaceAll(err.Error(), natsReconnectingText, "the connection to nats-server is lost")
	return &Error{Code: code, Msg: RedactSecrets(message), Err: errors.Unwrap(err)}
}

// natsReconnectingText is the error that nats.go returns for any write during a reconnect, because unibus disables the
// reconnect buffer. E replaces this text, which would make the reader look for a limit that doesn't exist.
const natsReconnectingText = "nats: outbound buffer limit exceeded"

// WithHint returns a copy of e with a hint: the next command to run. The arguments are
// quoted for a shell: see [Command].
func (e *Error) WithHint(format string, args ...any) *Error {
	c := *e
	c.Hint = Command(format, args...)
	return &c
}

func (e *Error) Error() string { return e.Msg }

func (e *Error) Unwrap() error { return e.Err }

// CodeOf returns the code of the first *Error in err's chain. It returns "" for nil. It returns Internal for any other
// error, so that an unknown error is never mistaken for a definite answer.
func CodeOf(err error) Code {
	if err == nil {
		return ""
	}
	if e, ok := errors.AsType[*Error](err); ok {
		return e.Code
	}
	return Internal
}

// ShellLiteral is text that [Command] inserts into a shell command without quoting. It must be a constant, or a result of
// Command or [ShellQuote].
type ShellLiteral string

// Command formats a command that is safe to paste into a shell. format must be a constant. Each argument is quoted as
// one shell word, and so is each element of a []string, so that a name cannot inject another command. Numbers and
// [ShellLiteral] stay unchanged.
func Command(format string, args ...any) string {
	for i, arg := range args {
		args[i] = quoteArg(arg)
	}
	return fmt.Sprintf(format, args...)
}

// quoteArg quotes one argument of [Command] for a shell. Integers and ShellLiterals stay unchanged, and a []string
// becomes one word for each element.
func quoteArg(arg any) any {
	switch v := arg.(type) {
	case ShellLiteral, int, int64, uint64:
		return v
	case []string:
		words := make([]string, len(v))
		for i, w := range v {
			words[i] = ShellQuote(w)
		}
		return ShellLiteral(strings.Join(words, " "))
	}
	return ShellLiteral(ShellQuote(fmt.Sprint(arg)))
}

// ShellQuote quotes s if necessary, so that a shell reads it as one word and expands nothing in it. The result is
// printable. Quoting doesn't stop most programs from reading a word with a leading dash as an option, so no name in
// unibus may begin with a dash.
func ShellQuote(s string) string {
	switch {
	case s != "" && !strings.ContainsFunc(s, needsQuoting):
		return s
	case isPrintableLine(s):
		return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'"
	}
	// s has unprintable characters, so escape them with the ANSI-C quoting of bash, zsh and ksh. Other shells read that
	// as harmless text.
	var b strings.Builder
	b.WriteString("$'")
	for _, c := range []byte(s) {
		if c < ' ' || c > '~' || c == '\'' || c == '\\' {
			fmt.Fprintf(&b, `\x%02x`, c)
			continue
		}
		b.WriteByte(c)
	}
	b.WriteString("'")
	return b.String()
}

func needsQuoting(r rune) bool {
	plain := ('a' <= r && r <= 'z') || ('A' <= r && r <= 'Z') || ('0' <= r && r <= '9') || strings.ContainsRune("_-./:@%+=,", r)
	return !plain
}
