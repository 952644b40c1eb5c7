package lint

import "path"

// WrittenFiles returns the files that the configuration in a node's directory tells nats-server to write, mapped to the
// names of their settings. The caller can then check that they are writable, which nats-server -t doesn't do. The
// result is empty if the configuration can't be read.
func WrittenFiles(dir string) map[string]string {
	files := map[string]string{}
	l := &linter{dir: dir}
	if !l.loadConfig() {
		return files
	}

	// For a setting that names a directory, fileInside is a file name to use within it.
	for setting, fileInside := range map[string]string{
		"log_file":               "",
		"pid_file":               "",
		"ports_file_dir":         "nats-server.ports",
		"ocsp_cache.local_store": "cache.json",
		"jetstream.store_dir":    "jetstream.new",
	} {
		if value := l.setting(setting).string(); value != "" {
			files[path.Join(value, fileInside)] = setting
		}
	}
	return files
}
