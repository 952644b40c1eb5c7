package cmdutil

import "unibus.internal/bus/wire/userfile"

// ReadFileOrStdin reads the file name, or stdin if name is "-". For more than limit bytes, the error is userfile.ErrFileTooLarge.
func (a *App) ReadFileOrStdin(name string, limit int64) ([]byte, error) {
	if name == "-" {
		return userfile.ReadAll(a.Stdin(), limit)
	}
	return userfile.ReadFile(name, limit)
}
