package wording

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// Text is a message that may have been reworded since it was first released. Scripts match the released wording, so
// pipes and JSON keep it, while a terminal shows the current wording. A new message has only one wording, and needs no
// Text.
type Text struct {
	Released string
	Reworded string // the current wording, for a terminal; empty if it is the same as Released
}

// Reworded formats a message twice with the same arguments: in its current wording for terminals, and in the released
// wording that scripts rely on. An argument that is a Text, or an error made from one, appears in the matching wording.
func Reworded(current, released string, args ...any) Text {
	currentArgs := slices.Clone(args)
	for i, arg := range args {
		switch arg := arg.(type) {
		case Text:
			currentArgs[i] = arg.Current()
		case error:
			currentArgs[i] = ErrorText(arg).Current()
		}
	}
	return newText(fmt.Sprintf(current, currentArgs...), fmt.Sprintf(released, args...))
}

// Textf formats a message whose format string has never been reworded, although its arguments may have been.
func Textf(format string, args ...any) Text { return Reworded(format, format, args...) }

func newText(current, released string) Text {
	if current == released {
		return Text{Released: released}
	}
	return Text{Released: released, Reworded: current}
}

// ReleasedCount is like [Pluralize], for a message that was released with the plural after every number, as in "1
// nodes".
func ReleasedCount[N int | uint64](n N, noun string) Text {
	return newText(Pluralize(n, noun), fmt.Sprintf("%d %ss", n, noun))
}

// JoinTexts is like strings.Join, and joins the current and the released wordings separately.
func JoinTexts(texts []Text, separator string) Text {
	var current, released []string
	for _, t := range texts {
		current = append(current, t.Current())
		released = append(released, t.Released)
	}
	return newText(strings.Join(current, separator), strings.Join(released, separator))
}

// Current returns the wording for people.
func (t Text) Current() string { return cmp.Or(t.Reworded, t.Released) }

// String returns the released wording, so that code that doesn't choose a wording can't break a script.
func (t Text) String() string { return t.Released }

// IsEmpty reports whether there is no message.
func (t Text) IsEmpty() bool { return t.Released == "" }

// Err returns the message as an error. Its Error method has the released wording, and [ErrorText] finds both.
func (t Text) Err() error { return &textError{text: t} }

// Wrap is like Err, for the error "message: cause".
func (t Text) Wrap(cause error) error {
	return &textError{text: Textf("%s: %v", t, cause), cause: cause}
}

type textError struct {
	text  Text
	cause error
}

func (e *textError) Error() string { return e.text.Released }

func (e *textError) Unwrap() error { return e.cause }

// ErrorText returns err's message as a Text, which can hold two wordings: the current one for terminals, and the
// released one that scripts rely on. They differ only if err is, or wraps, an error that was made from a Text.
func ErrorText(err error) Text {
	message := err.Error()
	inner, ok := errors.AsType[*textError](err)
	if !ok {
		return Text{Released: message}
	}

	// The message contains the inner error's released wording. Swap that part to get the current wording.
	return newText(strings.Replace(message, inner.text.Released, inner.text.Current(), 1), message)
}
