package setting

import (
	"flag"
	"fmt"
	"io"
	"log/slog"

	"unibus.internal/bus"
)

// commandFlag is the only flag of a service that may hold a secret, as an argument of its command.
const commandFlag = "stop-server"

// ParseFlags parses the flags of a service, whose defaults may come from environment variables. It returns an error if
// a flag's value contains a secret, because the service might publish that value as its name or look it up as an
// address. Errors and help are written to output with secrets redacted.
func ParseFlags(fs *flag.FlagSet, args []string, output io.Writer) error {
	fs.SetOutput(redactingWriter{output})
	err := fs.Parse(args)
	fs.VisitAll(func(f *flag.Flag) {
		if err == nil && f.Name != commandFlag && bus.ContainsSecret(f.Value.String()) { // commandFlag holds a command line, whose arguments may be secrets
			err = fmt.Errorf("the value of -%s has a secret, and keys belong in files. It must be: %s", f.Name, f.Usage)
		}
	})
	return err
}

// redactingWriter removes secrets from what it writes. No secret is split between two writes, because package flag
// writes each message whole.
type redactingWriter struct{ to io.Writer }

func (w redactingWriter) Write(text []byte) (int, error) {
	_, err := io.WriteString(w.to, bus.RedactSecrets(string(text)))
	return len(text), err
}

// LogOptions returns the handler options for a service's log. They redact secrets from string and error attributes.
func LogOptions() *slog.HandlerOptions {
	return &slog.HandlerOptions{ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
		var text string
		switch a.Value.Kind() {
		case slog.KindString:
			text = a.Value.String()
		case slog.KindAny:
			if err, ok := a.Value.Any().(error); ok {
				text = fmt.Sprint(err) // unlike err.Error(), this does not panic on a nil pointer
			}
		}

		if redacted := bus.RedactSecrets(text); redacted != text {
			a.Value = slog.StringValue(redacted)
		}
		return a
	}}
}
