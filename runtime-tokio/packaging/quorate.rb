class Quorate < Formula
  desc "@SUMMARY@"
  homepage "@URL@"
  url "@URL@/quorate-@VERSION@-source.tar.gz"
  sha256 "@SHA@"
  license any_of: ["MIT", "Apache-2.0"]

  depends_on "rust" => :build
  # `quorate setup --release` verifies signatures with gpgv.
  depends_on "gnupg"

  def install
    ENV["QUORATE_RELEASE_KEY"] = "@KEY@"
    system "cargo", "install", *std_cargo_args(path: "runtime-tokio/cli")
    generate_completions_from_executable(bin/"quorate", "completions")
  end

  service do
    run [opt_bin/"quorate", "up"]
    keep_alive successful_exit: false
    error_log_path var/"log/quorate.log"
  end

  test do
    assert_match(/\A\h{64}$/, shell_output("#{bin}/quorate --data #{testpath}/node id"))
  end
end
