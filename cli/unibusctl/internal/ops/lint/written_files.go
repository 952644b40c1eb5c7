package lint

import "path"

// WrittenFiles returns the files that the configuration in a node's directory tells nats-server to write, each with the name of its
// setting. nats-server -t does not try to open them.
func WrittenFiles(dir string) map[string]string {
	files := map[string]string{}
	l := &linter{dir: dir}
	if !l.loadConfig() {
		return files
	}
	for setting, fileInside := range map[string]string{
		"log_file|logfile":                   "",
		"pid_file|pidfile":                   "",
		"ports_file_dir":                     "nats-server.ports",
		"ocsp_cache.local_store":             "cache.json",
		"jetstream.store_dir|store|storedir": "jetstream.new",
	} {
		if value := l.setting(setting).string(); value != "" {
			files[path.Join(value, fileInside)] = canonicalPath(setting)
		}
	}
	return files
}
