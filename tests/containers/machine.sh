# shellcheck shell=bash
# Sets up a machine with the runtime $1 and an image. Its users, devices and images exist only in the namespaces of run.sh.
# shellcheck disable=SC2034 # The tests use these variables.
(($$ == 1)) || { echo "use tests/containers/run.sh" >&2; exit 2; }
# shellcheck source=tests/checks.sh
. "$(dirname "$0")/../checks.sh"
runtime=$1 work=/run/test

ip link set lo up
mount -t tmpfs -o mode=755 none /run
mkdir -p $work/{bin,etc,overlay,ann,dev/{pts,shm,mqueue,infiniband,nvidia-caps-imex-channels}}
cp "$2" $work/bin/rowen
cp "$3" $work/bin/libnvidia-ml.so.1
export PATH=$work/bin:$PATH HOME=$work
cd $work || exit
for dir in /var/lib /var/cache /var/tmp; do mount -t tmpfs none $dir; done
mount -t overlay -o lowerdir=/etc,upperdir=etc,workdir=overlay none /etc
cp -a /dev/{null,zero,full,random,urandom,tty,ptmx,fd,stdin,stdout,stderr} dev/
mknod -m 666 dev/fuse c 10 229
for name in infiniband/uverbs0 nvidia-caps-imex-channels/channel0; do cp -a /dev/zero dev/$name; done
# These have no driver, so opening an accessible one fails with ENXIO.
for gpu in 0 1; do mknod -m 666 dev/nvidia$gpu c 195 $gpu; done
sed '/^Character devices:/a 240 nvidia-caps-imex-channels' /proc/devices >devices
mount --bind devices /proc/devices
# A user namespace can mount a new /proc only if one without covered files exists.
mount --mkdir -t proc none proc
mount --bind dev /dev
mount -t devpts -o ptmxmode=666 none /dev/pts
mount -t tmpfs none /dev/shm
mount -t mqueue none /dev/mqueue
mount --make-rshared /

printf 'ann:x:4001:4001::%s:/bin/sh\nrowen-default:x:4002:4002::/nonexistent:/bin/sh\n' $work/ann >>/etc/passwd
printf 'ann:x:4001:\nrowen-default:x:4002:\nlab:x:4100:ann\n' >>/etc/group
printf 'ann:200000:65536\nrowen-default:300000:65536\n' | tee /etc/subuid >/etc/subgid
chown ann: ann
for uid in 4001 4002; do install -d -m 700 -o $uid -g $uid /run/user/$uid; done

mkdir -p image/{bin,etc,proc,sys,dev,tmp,var/tmp,root}
cp "$(command -v busybox)" image/bin/
chroot image /bin/busybox --install -s /bin
touch image/etc/{passwd,group,hosts,resolv.conf,localtime}
echo image >image/etc/inside
project=$work/'a,b "c"'
case $runtime in
  podman)
    podman --version
    project+=:d
    # crun supports cgroup v1 or v2, but not both at once.
    ! mountpoint --quiet /sys/fs/cgroup/unified || umount /sys/fs/cgroup/unified
    mkdir -p /etc/cdi /etc/containers
    # The package keeps its network lock in a directory that only root can write to.
    mount -t tmpfs -o mode=755 none "$(dirname "$(command -v podman)")/../etc/cni/net.d"
    install -m 666 /dev/null "$(dirname "$(command -v podman)")/../etc/cni/net.d/netavark.lock"
    echo '{"default": [{"type": "insecureAcceptAnything"}]}' >/etc/containers/policy.json
    # conda-forge builds crun without the system calls that `deviceNodes` needs in a user namespace.
    device='{"name": "GPU-#", "containerEdits": {"mounts": [
      {"hostPath": "/dev/nvidia#", "containerPath": "/dev/nvidia#", "options": ["bind"]}]}}'
    printf '{"cdiVersion": "0.5.0", "kind": "nvidia.com/gpu", "devices": [%s, %s]}' "${device//\#/0}" "${device//\#/1}" \
      >/etc/cdi/nvidia.json
    tar -C image -c . | podman import --quiet - localhost/test >/dev/null
    podman save --quiet localhost/test >image.tar
    image=docker-archive:$work/image.tar reference=localhost/test
    # This leaves a pause process, like any use of podman in a login session.
    setpriv --reuid ann --regid ann --init-groups env HOME=$work/ann podman load --quiet <image.tar >/dev/null
    ;;
  apptainer)
    apptainer --version
    project+=:d image=$work/image
    ;;
  enroot)
    echo "enroot $(enroot version)"
    image=image
    chmod -R a+w image
    # Its NVIDIA hook needs a real driver.
    ln -s /bin/true bin/nvidia-container-cli
    ;;
esac
