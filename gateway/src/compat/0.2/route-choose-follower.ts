/** The names that release 0.2 exported from route/choose-follower.ts. */
export {
  chooseFollower,
  isLevelSetting,
  leaderLevel,
  levelChanges,
  parseReadLevel,
  sameLevel,
  type ReadLevel,
  type FollowerPreferences as Wish,
} from "../../route/choose-follower.ts";
