//! What the supervisor needs from the operating system: a short path to etcd's socket, because a socket address has
//! about 100 bytes, and a way to end etcd when the scheduler is killed.

#[cfg(target_os = "linux")]
pub(super) use self::linux::{ShortPath, Tether};
#[cfg(not(target_os = "linux"))]
pub(super) use self::portable::{ShortPath, Tether};

#[cfg(target_os = "linux")]
mod linux {
    use std::fs::File;
    use std::io;
    use std::os::fd::AsRawFd as _;
    use std::os::unix::process::CommandExt as _;
    use std::path::{Path, PathBuf};
    use std::process::{Child, Command};

    use rustix::process::{Signal, getpid, getppid, set_parent_process_death_signal};

    /// An open directory, which has a name in `/proc`.
    pub(crate) struct ShortPath(File);

    impl ShortPath {
        pub(crate) fn to(directory: &Path) -> io::Result<Self> {
            File::open(directory).map(ShortPath)
        }

        pub(crate) fn get(&self) -> PathBuf {
            format!("/proc/self/fd/{}", self.0.as_raw_fd()).into()
        }
    }

    /// The kernel kills the child when the *thread* that has started it ends, also by `kill -9`.
    pub(crate) struct Tether;

    impl Tether {
        #[expect(
            unsafe_code,
            reason = "the child must make this system call between fork and exec"
        )]
        pub(crate) fn prepare(command: &mut Command) {
            let parent = getpid();
            let request_signal = move || {
                set_parent_process_death_signal(Some(Signal::KILL))?;
                // The parent may have died before the request.
                let is_alive = getppid() == Some(parent);
                if is_alive { Ok(()) } else { Err(io::ErrorKind::BrokenPipe.into()) }
            };
            // SAFETY: the closure makes two system calls, and neither allocates nor takes a lock.
            unsafe { command.pre_exec(request_signal) };
        }

        #[expect(clippy::unnecessary_wraps, reason = "it can fail on other systems")]
        pub(crate) fn attach(_child: &mut Child) -> io::Result<Self> {
            Ok(Tether)
        }
    }
}

#[cfg(any(test, not(target_os = "linux")))]
mod portable {
    use std::os::unix::process::CommandExt as _;
    use std::path::{Path, PathBuf};
    use std::process::{Child, Command, Stdio};
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::{fs, io};

    /// A symbolic link in `/tmp`, where only its owner can replace it.
    pub(crate) struct ShortPath(PathBuf);

    impl ShortPath {
        pub(crate) fn to(directory: &Path) -> io::Result<Self> {
            static LINKS: AtomicU64 = AtomicU64::new(0);
            let number = LINKS.fetch_add(1, Ordering::Relaxed);
            let link = PathBuf::from(format!("/tmp/tinykv-etcd-{}-{number}", std::process::id()));
            // A killed process with the same id may have left one behind.
            let _ = fs::remove_file(&link);
            std::os::unix::fs::symlink(directory.canonicalize()?, &link)?;
            Ok(ShortPath(link))
        }

        pub(crate) fn get(&self) -> PathBuf {
            self.0.clone()
        }
    }

    impl Drop for ShortPath {
        fn drop(&mut self) {
            let _ = fs::remove_file(&self.0);
        }
    }

    /// A shell in the child's process group. It kills the group when its input ends, which is when this value is
    /// dropped or this process ends.
    pub(crate) struct Tether(Child);

    impl Tether {
        pub(crate) fn prepare(command: &mut Command) {
            command.process_group(0);
        }

        /// Kills the child if it fails.
        pub(crate) fn attach(child: &mut Child) -> io::Result<Self> {
            let mut shell = Command::new("/bin/sh");
            shell.args(["-c", "read line; kill -s KILL 0"]).stdin(Stdio::piped());
            match shell.process_group(child.id().cast_signed()).spawn() {
                Ok(shell) => Ok(Tether(shell)),
                Err(error) => child.kill().and_then(|()| child.wait()).and(Err(error)),
            }
        }
    }

    impl Drop for Tether {
        fn drop(&mut self) {
            // This closes the input first.
            let _ = self.0.wait();
        }
    }

    #[test]
    fn a_child_ends_with_its_tether() {
        let mut command = Command::new("sleep");
        Tether::prepare(command.arg("30"));
        let mut child = command.spawn().unwrap();
        drop(Tether::attach(&mut child).unwrap());
        assert_eq!(child.wait().unwrap().code(), None, "a signal has ended it");
    }

    #[test]
    fn a_socket_in_a_deep_directory_has_a_short_path() {
        let home = tempfile::tempdir().unwrap();
        let directory = home.path().join("d".repeat(200));
        fs::create_dir(&directory).unwrap();
        let short = ShortPath::to(&directory).unwrap();
        std::os::unix::net::UnixListener::bind(short.get().join("socket")).unwrap();
        assert!(directory.join("socket").exists());
    }
}
