# frozen_string_literal: true

# The program of ../../echo with nats-pure.
require "nats/client"
require "openssl"

# @return [OpenSSL::SSL::SSLContext]
def tls_context
  context = OpenSSL::SSL::SSLContext.new
  context.set_params(ca_file: ENV.fetch("NATS_CA"))
  context
end

# @return [Hash{Symbol => Object}]
def options_from_environment
  options = {servers: ENV.fetch("NATS_URL").split(","), max_reconnect_attempts: -1}
  options.update(tls: {context: tls_context}) if ENV.key?("NATS_CA")
  options.update(user: "app", pass: ENV["NATS_PASSWORD"]) if ENV.key?("NATS_PASSWORD")
  options.update(nkeys_seed: ENV["NATS_NKEY"]) if ENV.key?("NATS_NKEY")
  options.update(user_credentials: ENV["NATS_CREDS"]) if ENV.key?("NATS_CREDS")
  options.update(ping_interval: 5) if ENV.key?("NATS_PERSIST")
  options
end

$stdout.sync = true
closed = Queue.new
nc = NATS::Client.new
nc.on_reconnect { puts "reconnected" }
nc.on_error { |error| puts "error: #{error.inspect}" }
nc.on_close { closed << true }
nc.connect(options_from_environment)
nc.subscribe(ARGV.fetch(0)) { |request| request.respond(request.data) }
closed.pop
abort "closed: #{nc.last_error.inspect}"
