package hook

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"text/template"
	"text/template/parse"
	"time"

	"unibus.internal/bus"
)

// Template is a restricted text/template that renders a webhook's JSON document as message text. Room owners write
// templates and the services execute them. A template therefore cannot call other templates, and its run time, output and
// function arguments are limited. It is safe for concurrent use.
type Template struct{ text *template.Template }

const (
	templateTimeout = 200 * time.Millisecond
	maxOutputSize   = 64 << 10
)

var (
	errTemplateTimeout  = errors.New("it takes too long")
	errTemplateTooLarge = errors.New("it makes or reads too much text")
)

// deadlineCheckFunc is the name of the template function that is inserted into every loop to enforce the time limit.
const deadlineCheckFunc = "tick"

// expandingFormatPattern matches printf formats that can turn short input into very long output. These have a width of
// four or more digits, a width taken from an argument, or an explicit argument index, which can repeat an argument.
var expandingFormatPattern = regexp.MustCompile(`%[^a-zA-Z%]*([0-9]{4}|[*\[])`)

// templateFuncs returns the functions that a hook template may call, including replacements for the built-in ones that
// produce text. They fail after the deadline. They also reject large arguments before processing them, because running
// out of memory would crash the process.
func templateFuncs(deadline time.Time) template.FuncMap {
	checkLimits := func(size int) error {
		switch {
		case size > maxOutputSize:
			return errTemplateTooLarge
		case time.Now().After(deadline):
			return errTemplateTimeout
		}
		return nil
	}

	// bounded wraps f so that the limits are checked before and after the call. It passes nil arguments as empty
	// strings.
	bounded := func(f func(...any) string) func(...any) (string, error) {
		return func(args ...any) (string, error) {
			for i, v := range args {
				if v == nil {
					args[i] = ""
				}
			}
			if err := checkLimits(sizeOf(args...)); err != nil {
				return "", err
			}
			s := f(args...)
			return s, checkLimits(len(s))
		}
	}

	return template.FuncMap{
		deadlineCheckFunc: func() (string, error) { return "", checkLimits(0) },
		"print":           bounded(fmt.Sprint),
		"println":         bounded(fmt.Sprintln),
		"html":            bounded(template.HTMLEscaper),
		"js":              bounded(template.JSEscaper),
		"urlquery":        bounded(template.URLQueryEscaper),
		"printf": func(format string, args ...any) (string, error) {
			if len(format) > maxOutputSize || expandingFormatPattern.MatchString(format) {
				return "", errTemplateTooLarge
			}
			return bounded(func(args ...any) string { return fmt.Sprintf(format, args...) })(args...)
		},
		"upper": func(s string) (string, error) {
			return bounded(func(...any) string { return strings.ToUpper(s) })(s)
		},
		"lower": func(s string) (string, error) {
			return bounded(func(...any) string { return strings.ToLower(s) })(s)
		},
		"join": func(sep string, list []any) (string, error) {
			if err := checkLimits(sizeOf(list...) + len(sep)*len(list)); err != nil {
				return "", err
			}
			words := make([]string, len(list))
			for i, w := range list {
				words[i] = fmt.Sprint(w)
			}
			return strings.Join(words, sep), nil
		},
	}
}

// sizeOf estimates the formatted size of decoded JSON values: the length of all strings, plus 16 bytes per value. The
// extra bytes allow for formats that print a value's type or pad it.
func sizeOf(values ...any) (n int) {
	for _, v := range values {
		n += 16
		switch v := v.(type) {
		case string:
			n += len(v)
		case json.Number:
			n += len(v)
		case []any:
			n += sizeOf(v...)
		case map[string]any:
			for name, field := range v {
				n += len(name) + sizeOf(field)
			}
		}
	}
	return n
}

// Parse parses a webhook template. It returns nil if text is empty. All errors have the code bus.Invalid.
func Parse(text string) (*Template, error) {
	if text == "" {
		return nil, nil
	}
	if len(text) > bus.MaxHookTemplate {
		return nil, bus.E(bus.Invalid, "a template may have at most %d bytes", bus.MaxHookTemplate)
	}

	t, err := template.New("hook").Funcs(templateFuncs(time.Time{})).Parse(text) // the functions are only declared here; execute supplies the real deadline
	if err != nil {
		return nil, bus.E(bus.Invalid, "the template cannot be read: %w", err)
	}
	if len(t.Templates()) > 1 || t.Tree == nil {
		return nil, bus.E(bus.Invalid, "the template of a hook cannot use define or block")
	}

	if err := addDeadlineChecks(t.Root); err != nil {
		return nil, err
	}
	return &Template{t}, nil
}

// addDeadlineChecks inserts a call of deadlineCheckFunc into every loop, so that a template cannot run for too long. It
// rejects a template that calls another one.
func addDeadlineChecks(list *parse.ListNode) error {
	if list == nil {
		return nil
	}
	for _, n := range list.Nodes {
		var children []*parse.ListNode
		switch n := n.(type) {
		case *parse.TemplateNode:
			return bus.E(bus.Invalid, "the template of a hook cannot call another template")
		case *parse.IfNode:
			children = []*parse.ListNode{n.List, n.ElseList}
		case *parse.WithNode:
			children = []*parse.ListNode{n.List, n.ElseList}
		case *parse.RangeNode:
			children = []*parse.ListNode{n.List, n.ElseList}
		}

		for _, l := range children {
			if err := addDeadlineChecks(l); err != nil {
				return err
			}
		}

		if loop, ok := n.(*parse.RangeNode); ok {
			// Insert the action {{tick}} at the start of the loop's body.
			call := &parse.CommandNode{
				NodeType: parse.NodeCommand,
				Args:     []parse.Node{parse.NewIdentifier(deadlineCheckFunc).SetPos(loop.Pos)},
			}
			pipe := &parse.PipeNode{NodeType: parse.NodePipe, Cmds: []*parse.CommandNode{call}}
			loop.List.Nodes = slices.Insert(loop.List.Nodes, 0,
				parse.Node(&parse.ActionNode{NodeType: parse.NodeAction, Pos: loop.Pos, Pipe: pipe}))
		}
	}
	return nil
}

// execute renders document with the template, within the limits on time and output size. It returns the trimmed output.
func (t *Template) execute(document any) (string, error) {
	// Clone the template, because each run needs functions with its own deadline.
	clone, err := t.text.Clone()
	if err != nil {
		return "", err
	}

	var out strings.Builder
	err = clone.Funcs(templateFuncs(time.Now().Add(templateTimeout))).Execute(&limitedWriter{&out}, document)

	// Return a limit error without text/template's wrapping.
	for _, limitErr := range []error{errTemplateTimeout, errTemplateTooLarge} {
		if errors.Is(err, limitErr) {
			err = limitErr
		}
	}
	return strings.TrimSpace(out.String()), err
}

// noValue is the placeholder that text/template emits, in a single Write, for a missing field. It is removed from the
// output, because senders often omit fields and the placeholder means nothing to a room's readers.
const noValue = "<no value>"

// limitedWriter collects template output, and fails if it would exceed maxOutputSize bytes. It drops the "<no value>"
// placeholder.
type limitedWriter struct{ *strings.Builder }

func (l *limitedWriter) Write(p []byte) (int, error) {
	if string(p) == noValue {
		return len(p), nil
	}
	if l.Len()+len(p) > maxOutputSize {
		return 0, errTemplateTooLarge
	}
	return l.Builder.Write(p)
}

var _ io.Writer = (*limitedWriter)(nil)
