# shellcheck shell=bash
# shellcheck disable=SC2154 # elsewhere.sh has the variables
# What can be checked without installing anything: signatures, licences, bills of materials and the site.

try_files() {
	check_sums
	check_rpm_signatures
	check_notices
	check_sbom
	check_runbook_links
}

# The signature has the public key in it. Users get theirs from the maker; here it only has to match.
check_sums() {
	local listed
	cp -rs "$release" "$work/download"
	sed '1d;$d' "$release/SHA256SUMS.sig" | base64 -d | python3 -c 'import base64, sys
data = sys.stdin.buffer.read()
key = data[14:14 + int.from_bytes(data[10:14], "big")]
print("release", key[4:4 + int.from_bytes(key[:4], "big")].decode(), base64.b64encode(key).decode())' >"$work/download/signers"
	quietly env -C "$work/download" bash -ec "$(documented operate/install.md 'ssh-keygen -Y verify')"
	listed=$(cut -c67- "$release/SHA256SUMS")
	! find "$release" -type f ! -name 'SHA256SUMS*' -printf '%P\n' | grep -vxF "$listed" || fail "these files are not signed"
	echo "SHA256SUMS is signed, and covers all $(wc -l <<<"$listed") files"
}

check_rpm_signatures() {
	command -v rpmkeys >/dev/null || { echo "SKIP elsewhere: there is no rpmkeys"; return; }
	local keys=(--dbpath "$work/rpmdb" --define '_pkgverify_level signature') line
	line="rpmkeys() { command rpmkeys ${keys[*]@Q} \"\$@\"; }; cd ${release@Q};"
	refuses 'NOT OK' bash -c "$line $(documented operate/install.md 'rpmkeys --checksig')"
	quietly bash -c "$line $(documented operate/install.md 'rpmkeys --import')"
	quietly bash -c "$line $(documented operate/install.md 'rpmkeys --checksig')"
	! grep -v ': digests signatures OK$' "$work/said" || fail "these packages are not signed"
	echo "$(rpmkeys --version) accepts the signatures of $(wc -l <"$work/said") packages"
	LC_ALL=C sed 's/client of the unibus/Client of the unibus/' "$release"/unibusctl-*."$(uname -m)".rpm >"$work/changed.rpm"
	refuses 'NOT OK' rpmkeys "${keys[@]}" --checksig "$work/changed.rpm"
}

# covers NOTICES DIR: the file must have a licence for each module in the programs below DIR.
covers() {
	local module modules
	modules=$(go version -m "$2" | awk '($1 == "mod" || $1 == "dep") && $2 !~ /^unibus\./ { print $2 "@" $3 }' | sort -u)
	[[ -n $modules ]] || fail "$2 has no programs"
	for module in Go $modules; do
		grep -qiE "^${module//+/\\+}: ((un)?licen[cs]e|copying)" "$1" || fail "$1 lacks the licence of $module"
	done
}

check_notices() {
	local file dir count=0
	for file in "$release"/unibus*-{linux,darwin,windows}-*.tar.gz "$release"/*.deb "$release"/*.rpm; do
		[[ -f $file ]] || continue
		dir=$work/unpacked/${file##*/}
		mkdir -p "$dir"
		case $file in
		*.deb) command -v dpkg-deb >/dev/null || continue; dpkg-deb -x "$file" "$dir" ;;
		*.rpm) command -v rpm2archive >/dev/null || continue; rpm2archive -n - <"$file" | tar -x -C "$dir" ;;
		*) tar -xf "$file" -C "$dir" ;;
		esac
		covers "$(find "$dir" -name copyright -o -name NOTICES.txt)" "$dir"
		rm -rf "$dir"
		count=$((count + 1))
	done
	echo "$count packages and archives have the licence of each module in their programs"
}

# Each program in an archive has a bill of materials, with its checksum, its platform, its Go and each of its modules.
check_sbom() {
	local archive platform program sbom missing count=0
	mkdir "$work/sbom"
	tar -xf "$release/unibus-$plain-sbom.tar.gz" -C "$work/sbom" --strip-components 1
	for archive in "$release"/unibus*-{linux,darwin,windows}-*.tar.gz; do
		[[ -f $archive ]] || continue
		platform=$(grep -oE '(linux|darwin|windows)-[a-z0-9]+' <<<"${archive##*/}")
		mkdir "$work/programs"
		tar -xf "$archive" -C "$work/programs"
		for program in $(go version "$work/programs" | cut -d: -f1); do
			sbom=$work/sbom/$platform/${program##*/}.cdx.json
			grep -qF "$(sha256sum <"$program" | cut -c-64)" "$sbom" || fail "$sbom is not about $program"
			grep -qF "goarch=${platform#*-}&goos=${platform%-*}" "$sbom" || fail "$sbom is not about $platform"
			missing=$(go version -m "$program" | awk 'NR == 1 { print "std", $2 } $1 == "dep" && $2 !~ /^unibus\./ { print $2, $3 }' |
				grep -vxF "$(jq -r '.components[] | "\(.name) \(.version)"' "$sbom")" || true)
			[[ -z $missing ]] || fail "$sbom lacks $missing"
			count=$((count + 1))
		done
		rm -rf "$work/programs"
	done
	((count)) || fail "the archives have no programs"
	echo "$count programs have a bill of materials with each of their modules"
}

check_runbook_links() {
	local link links
	mkdir "$work/site"
	tar -xf "$release/unibus-$plain-site.tar.gz" -C "$work/site" --strip-components 1
	serve "$work/site"
	links=$(deploy/monitoring/link-runbooks.sh "$url/" <deploy/monitoring/unibus.rules.yml |
		sed -n 's/{{.*}}/unclassified/; s/.*runbook_url: //p' | sort -u)
	for link in $links; do
		quietly curl -fsS --noproxy '*' "$link"
		grep -qF "id=\"${link#*#}\"" "$work/said" || fail "the site has no $link"
	done
	refuses usage: deploy/monitoring/link-runbooks.sh wiki.example.org
	echo "all $(wc -l <<<"$links") links of the alerts open in the site"
}
