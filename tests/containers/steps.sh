#!/usr/bin/env bash
# Runs a job with two nodes and three steps, with the options of Pyxis and an image from a registry that needs a password.
# shellcheck disable=SC2016 # The tasks expand their own variables.
set -eu
# shellcheck source=tests/containers/machine.sh
. "$(dirname "$0")/machine.sh"
printf 'bob:x:4003:4003::%s:/bin/sh\n' $work/bob >>/etc/passwd
echo bob:x:4003: >>/etc/group
echo bob:400000:65536 | tee -a /etc/subuid >>/etc/subgid
install -d -m 700 -o bob bob /run/user/4003
install -d -m 777 shared
for name in sbatch srun; do ln -s rowen bin/$name; done
trap '(($? == 0)) || tail -n 20 $work/{n1.log,ann/*.out}' EXIT

registry=127.0.0.1:15501 manifest=application/vnd.docker.distribution.manifest.v2+json
htpasswd -Bbc passwords ann secret 2>/dev/null
cat >registry.yaml <<END
version: 0.1
storage: {filesystem: {rootdirectory: $work/registry}}
http: {addr: "$registry"}
auth: {htpasswd: {realm: test, path: $work/passwords}}
END
docker-registry serve registry.yaml >registry.log 2>&1 &
call() { curl --silent --show-error --fail --noproxy '*' --user ann:secret "$@"; }
await . call http://$registry/v2/
# blob TYPE FILE: uploads a file, and prints its descriptor.
blob() {
  local digest place
  digest=sha256:$(sha256sum <"$2" | cut -c -64)
  place=$(call -X POST -w '%header{location}' http://$registry/v2/lab/train/blobs/uploads/)
  call -T "$2" "$place&digest=$digest"
  printf '{"mediaType": "application/vnd.docker.%s", "digest": "%s", "size": %s}' "$1" "$digest" "$(stat -c %s "$2")"
}
# push VERSION: moves the tag to a new image.
push() {
  mkdir -p image/workspace
  echo "$1" >image/etc/version
  tar -C image -c . | tee layer.tar | gzip >layer.tgz
  cat >config.json <<END
{"architecture": "$(dpkg --print-architecture)", "os": "linux", "history": [{"created": "2026-01-01T00:00:00Z"}],
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$(sha256sum <layer.tar | cut -c -64)"]},
 "config": {"WorkingDir": "/workspace", "Env": ["PATH=/bin", "SHARED=image", "OWN=image", "PYTORCH_VERSION=2"],
            "Entrypoint": ["/bin/sh", "-c", "echo banner; export ENTERED=yes; exec \"\$@\"", "entry"]}}
END
  call -X PUT -H "Content-Type: $manifest" http://$registry/v2/lab/train/manifests/new --data \
    "{\"schemaVersion\": 2, \"mediaType\": \"$manifest\", \"config\": $(blob container.image.v1+json config.json), \"layers\": [$(blob image.rootfs.diff.tar.gzip layer.tgz)]}"
}
downloads() { grep -c '"GET /v2/lab/train/blobs/sha256' registry.log; }
push first
image=$registry#lab/train:new
mkdir -p ann/.config/{enroot,containers} /etc/containers
echo 'machine 127.0.0.1 login ann password secret' >ann/.config/enroot/.credentials
printf '{"auths": {"%s": {"auth": "%s"}}}' $registry "$(printf ann:secret | base64)" >ann/.config/containers/auth.json
printf '[[registry]]\nlocation = "%s"\ninsecure = true\n' $registry >/etc/containers/registries.conf
chown -R ann ann

start_replica tls
sed -i 's/names: n1/names: "n[1-2]"/' fabric.yaml
rowen fabric set fabric.yaml >/dev/null
rowen cert issue --ca tls --role agent --name n2 --out n2 >/dev/null
for node in n1 n2; do
  rowen agent --server "$ROWEN_ADDR" --node $node --tls $node --dir $work/$node.dir --addr 127.0.0.1 --simulate-gpus 2 \
    --container-runtime "$runtime" --task-user '{user}' --cache-size 12MiB >$node.log 2>&1 &
done
rowen cluster wait --nodes 2 >/dev/null
install -D -m 644 tls/operator/ca.crt trust/ca.crt
declare -A tokens
for user in ann bob; do tokens[$user]=$(rowen token create $user --role submitter --user $user 2>/dev/null); done
# as USER COMMAND...
as() {
  setpriv --reuid "$1" --regid "$1" --init-groups env -C "$work/$1" HOME="$work/$1" ROWEN_TLS=$work/trust ROWEN_TOKEN="${tokens[$1]}" \
    PODMAN_IGNORE_CGROUPSV1_WARNING=1 ENROOT_ALLOW_HTTP=y ENROOT_RUNTIME_PATH="/run/user/$(id -u "$1")" SHARED=host HOST_ONLY=host "${@:2}"
}
step() { as ann srun --quiet --nodelist n1 --container-image "$image" "$@" 2>&1 | grep -v '^rowen: importing' | xargs; }

cat >job.sh <<END
#!/bin/sh
#SBATCH --nodes=2 --gpus-per-node=1
set -e
srun --ntasks-per-node=2 --container-image=$image --container-name=train --container-writable \
  sh -c 'touch /workspace/rank-\$SLURM_LOCALID'
srun --container-name=train --container-mounts=$work/shared:/data sh -c 'echo \$OWN \$(ls /workspace) >/data/\$SLURM_JOB_ID-\$SLURM_NODEID'
srun --container-image=$image --container-name=train sh -c 'touch /data/waits; until [ -e /data/go ]; do sleep 0.2; done'
END
job=$(as ann sbatch --parsable $work/job.sh)
await waits ls shared
check "later steps find the files of all earlier tasks" "image rank-0 rank-1 image rank-0 rank-1" "$(cat shared/"$job"-? | xargs)"
check "exec enters the container" "rank-0 rank-1" "$(as ann rowen exec "$job" --rank 1 --container-name train -- ls /workspace 2>&1 | xargs)"
check "an unknown name is refused" 1 "$(as ann rowen exec "$job" --container-name other -- true 2>&1 | grep -c 'no container named other')"
touch shared/go
await '"state": "completed"' rowen job show "$job" -o json
await '^0$' sh -c 'find n?.dir/tasks -name .containers | wc -l'
before=$(downloads)
as ann sbatch --wait $work/job.sh >/dev/null
check "a second job downloads no layer" "$before" "$(downloads)"
check "a colleague cannot use the private image" refused \
  "$(as bob srun --nodelist n1 --container-image "$image" true >/dev/null 2>&1 || echo refused)"

check "--container-remap-root" "0 4001" "$(step --container-remap-root id -u) $(step --no-container-remap-root id -u)"
writes='touch /workspace/new 2>/dev/null && echo yes || echo no'
check "--container-writable" "yes no" "$(step --container-remap-root --container-writable sh -c "$writes") $(step --container-readonly sh -c "$writes")"
check "--container-entrypoint" "banner yes, no" \
  "$(step --container-entrypoint --container-entrypoint-log sh -c 'echo $ENTERED'), $(step sh -c 'echo ${ENTERED-no}')"
text=$'"a\\n\nOWN=b"\n'
check "a variable keeps its lines and quotes" "$(printf %s "$text" | md5sum | xargs) image" "$(TEXT=$text step sh -c 'printf %s "$TEXT" | md5sum; echo $OWN')"
check "a mount without a target" found "$(step --container-mounts=. sh -c "test -e $work/ann/.config && echo found")"
variables='echo $PWD $SHARED $HOST_ONLY'
if [[ $runtime == enroot ]]; then
  check "the defaults of Pyxis" "/workspace image host 0" "$(step sh -c "$variables \$RANK")"
  check "--container-env and --container-workdir" "/etc host host" \
    "$(step --container-env SHARED --container-workdir /etc --container-entrypoint sh -c "$variables")"
  check "the same in a batch script" "/workspace host host" \
    "$(as ann sbatch --wait --output batch.out --container-image "$image" --container-env SHARED --wrap "$variables" >/dev/null; xargs <ann/batch.out)"
  meet='touch /workspace/$SLURM_LOCALID /tmp/$SLURM_LOCALID; until ls /workspace/0 /workspace/1 /tmp/0 /tmp/1 >/dev/null 2>&1; do sleep 0.1; done; echo met'
  check "the tasks of a writable step share their files" "met met" "$(step --time 1 --ntasks 2 --container-writable sh -c "$meet")"
  check "--no-container-mount-home" "hidden" "$(step --no-container-mount-home sh -c "test -e $work/ann/.config || echo hidden")"
  head -c 9M /dev/urandom >image/large
  push second
  check "a moved tag is imported, and evicts the old image" "second" "$(step cat /etc/version)"
  push third
  check "the cache stays within its limit" "third 1" "$(step cat /etc/version) $(find n1.dir/cache -size +8M | wc -l)"
  head -c 9M /dev/urandom >image/larger
  push fourth
  check "an image beyond the limit names it" 1 "$(step true | grep -c -e --cache-size)"
else
  check "the defaults of Pyxis do not apply" "$work/ann host host" "$(step sh -c "$variables")"
fi
summarize
