package cmdutil

import "unibus.internal/bus"

// ReadFileOrStdin reads the file name, or stdin if name is "-". For more than limit bytes, the error is bus.ErrFileTooLarge.
func (a *App) ReadFileOrStdin(name string, limit int64) ([]byte, error) {
	if name == "-" {
		return bus.ReadAll(a.Stdin(), limit)
	}
	return bus.ReadFile(name, limit)
}
