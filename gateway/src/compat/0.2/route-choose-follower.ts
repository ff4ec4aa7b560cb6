/** The names that release 0.2 exported from route/choose-follower.ts. */
export {
  chooseFollower,
  type FollowerPreferences as Wish,
  isLevelSetting,
  leaderLevel,
  levelChanges,
  parseReadLevel,
  type ReadLevel,
  sameLevel,
} from "../../route/choose-follower.ts";
